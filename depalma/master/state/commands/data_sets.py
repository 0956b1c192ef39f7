"""Commands that add, change and remove data sets. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand
from depalma.model import Payload
from depalma.model.jobs import Maker


class AddDataSet(LogCommand, frozen=True, tag="data.add"):
    """Makes a stored tree the next version of a data set, unless it is the newest already. Answers Applied(version)."""

    request: str
    name: str
    #: Whose it is or will be. If the name is another user's by now, the command is refused, because the leader has
    #: checked the caller's permission for this user only.
    user: str
    tree: Payload
    files: int
    size_bytes: int
    at: float
    by: str = ""  #: the caller's name, or with the shared token the login
    #: It may replace the data set of somebody else. The audit log would show False, also for entries of old logs.
    force: bool | None = None
    made_by: Maker | None = None  #: the job or task whose files the tree has


class SetDataSet(LogCommand, frozen=True, tag="data.set"):
    """Replaces the readers of a data set."""

    request: str
    name: str
    user: str  #: as in `AddDataSet`
    readers: tuple[str, ...]
    at: float


class RemoveDataSet(LogCommand, frozen=True, tag="data.remove"):
    """Removes a data set. Jobs and schedules keep the versions that they have."""

    request: str
    name: str
    user: str  #: as in `AddDataSet`
    at: float
