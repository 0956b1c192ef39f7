"""The client within its program's process: threads, Ctrl-C, forks and the exit."""
