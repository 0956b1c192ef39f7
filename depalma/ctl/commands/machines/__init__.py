"""The commands about hosts, their groups, their GPUs and their load."""
