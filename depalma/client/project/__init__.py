"""Turns a user's directory into the project of a job: a snapshot, and a locked environment (DESIGN.md)."""
