"""How the client speaks HTTP: which master to ask, connections, and responses."""
