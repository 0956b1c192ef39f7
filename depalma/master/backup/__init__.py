"""Backups and snapshots: what each master saves by itself, and how stopped masters are restored. See DESIGN.md."""
