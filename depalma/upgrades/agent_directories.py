"""Reads the records that agents of earlier releases have left in their directories. [pure]"""

from __future__ import annotations


def upgraded_boot(recorded: str, own: str) -> str:
    """Returns the `BOOT/LOCK` of a recorded incarnation, given that of this agent.

    Release 0.1 recorded the boot alone, and a record of the same boot counts as one of the same lock.
    """
    return own if recorded == own.partition("/")[0] else recorded
