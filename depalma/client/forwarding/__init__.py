"""Brings the ports of a task to this machine."""
