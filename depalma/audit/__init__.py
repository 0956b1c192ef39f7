"""The audit record of one master: who changed what, for a year."""
