"""Who the masters are. [pure]"""

from __future__ import annotations

from depalma.model import MasterAddress
from depalma.state.commands.base import LogCommand


class ChangeMasters(LogCommand, frozen=True, tag="master.change"):
    """These are the masters from now on. Carried by the log entry that makes it so."""

    request: str
    masters: tuple[MasterAddress, ...]
    at: float
    by: str = ""
