"""`selftest`: checks with real jobs that a cluster in use keeps its guarantees."""
