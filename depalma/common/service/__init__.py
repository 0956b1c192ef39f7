"""Keeps a master or an agent running, across crashes and reboots, without root. Standard library only."""
