"""The commands that submit jobs, or add tasks to them."""
