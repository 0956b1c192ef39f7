"""Keeps the tasks of different users apart: a sandbox, a monitor and a directory for each."""
