"""What runs on the hosts of a Slurm job: `srun`, and the daemon that starts its tasks. See ../DESIGN.md."""
