"""Who the masters are, and what all of them understand. [pure]"""

from __future__ import annotations

from depalma.model import MasterAddress
from depalma.model.features import Capability
from depalma.state.commands.base import LogCommand


class ChangeMasters(LogCommand, frozen=True, tag="master.change"):
    """These are the masters from now on. Carried by the log entry that makes it so."""

    request: str
    masters: tuple[MasterAddress, ...]
    at: float
    by: str = ""


class RaiseFeatureLevel(LogCommand, frozen=True, tag="cluster.raise_level"):
    """All of `masters` have said that they have this level. Refused if the cluster has another master by now."""

    since = Capability.RECORDED_LEVEL

    level: int
    masters: tuple[str, ...]
    at: float
    hides_gpus: bool | None = None  #: the leader's value, which all masters take; None while no agent has decided it
