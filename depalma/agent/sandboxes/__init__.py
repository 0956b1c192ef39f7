"""Keeps the tasks of different people apart: a sandbox, a monitor and a folder for each."""
