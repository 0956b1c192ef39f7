"""The commands for results, checkpoints, data sets and synced code."""
