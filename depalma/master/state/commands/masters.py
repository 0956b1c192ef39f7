"""Who the masters are, and what they report. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand
from depalma.model import MasterAddress


class ChangeMasters(LogCommand, frozen=True, tag="master.change"):
    """These are the masters from now on. Carried by the log entry that makes it so."""

    request: str
    masters: tuple[MasterAddress, ...]
    at: float
    by: str = ""


class NoteFailedBackup(LogCommand, frozen=True, tag="master.backup_failed"):
    """A backup of this master has failed. It only makes an event."""

    master: str
    place: str  #: `own` or `copy`
    problem: str
    at: float
