"""The commands that hold, change, stop and remove jobs."""
