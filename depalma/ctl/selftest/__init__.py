"""`selftest`: shows on a cluster in use that its promises hold."""
