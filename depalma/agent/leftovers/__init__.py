"""The files that tasks leave on a host: how they are kept, read, packed for other jobs, and removed."""
