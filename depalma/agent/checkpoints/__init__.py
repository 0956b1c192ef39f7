"""Checkpoints on a host: packing a task's directory, committing it, and the socket at which tasks ask for that."""
