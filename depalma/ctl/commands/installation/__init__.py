"""The commands that start, change, back up and restore a cluster and its masters."""
