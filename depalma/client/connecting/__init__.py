"""Which cluster a client talks to, and as whom."""
