"""`doctor` and `version`, which check a cluster and the connection to it."""
