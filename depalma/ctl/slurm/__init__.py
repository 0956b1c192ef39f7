"""Slurm's scripts and commands, on ordinary command jobs (docs/slurm.md)."""
