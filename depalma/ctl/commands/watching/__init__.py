"""The commands that show jobs, their output, and what has happened."""
