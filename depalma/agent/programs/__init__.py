"""The calls that skip the log: the programs that are connected to this host, their pilots and their values."""
