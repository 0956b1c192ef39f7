"""What the user of a program sees: the output of tasks, warnings, progress bars, and tables in notebooks."""
