"""The backups that each master saves by itself; DESIGN.md tells how."""
