"""Finds the tasks whose results exist already, and explains why the others run (docs/adr/0078)."""
