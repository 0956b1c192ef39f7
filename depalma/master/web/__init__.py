"""The web UI: its files, the socket that keeps it up to date, and the views that it shows."""
