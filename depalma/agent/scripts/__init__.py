"""Writes the files by which a task runs the script of its job."""
