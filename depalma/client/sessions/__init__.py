"""Commands and terminals inside a running task."""
