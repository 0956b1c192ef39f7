"""Tells one boot of this machine from another."""

from __future__ import annotations

from pathlib import Path


def boot_id() -> str:
    """Returns an id that changes at each boot. A file that was not synced can be trusted only within the same boot."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
