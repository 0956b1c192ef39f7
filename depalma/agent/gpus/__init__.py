"""Finds the GPUs of a host, hands them to tasks, and watches what tasks do with them."""
