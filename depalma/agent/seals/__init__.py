"""Lets a task with `reuse` read only what counts (docs/adr/0081)."""
