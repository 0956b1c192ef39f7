"""The agent's own directory: its lock, its free space, and the reports that are not committed yet."""
