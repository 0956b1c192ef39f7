"""The commands that reach the inside of a running task."""
