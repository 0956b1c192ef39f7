"""The audit log of one master: who changed what, for a year."""
