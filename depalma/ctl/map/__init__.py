"""`depalmactl map`: a task for each argument, with the habits of GNU parallel (docs/map.md)."""
