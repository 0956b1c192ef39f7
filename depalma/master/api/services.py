"""What the HTTP interface uses of the master around it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from depalma.common.config import ClusterConfig, Secrets
from depalma.common.security.trust import Trust
from depalma.consensus import Replica
from depalma.master.api.caller import Caller
from depalma.master.api.event_loop_lag import EventLoopLag
from depalma.master.audit.log import AuditArchive
from depalma.master.blobs.service import BlobService
from depalma.master.history.cluster_history import ClusterHistory
from depalma.master.jobarchive.archive import JobArchive
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.change_notifier import ChangeNotifier
from depalma.master.leader.kept_files import KeptFiles
from depalma.master.leader.programs import Programs
from depalma.master.leader.rates import Rates
from depalma.master.leader.reuse.comparison import Comparer
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AnyLogCommand, Applied
from depalma.master.state.commands.base import Origin
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.steps import Steps
from depalma.model.api.views import BackupView


class Services(Protocol):
    """One master process. The tests have another one, without a disk and a log."""

    master_id: str
    config: ClusterConfig
    secrets: Secrets  #: never shown, never logged
    replica: Replica
    machine: ClusterStateMachine  #: holds the replicated state; read it on the event loop's thread only
    audit: AuditArchive  #: this master's own
    blobs: BlobService
    archive: JobArchive  #: this master's own
    history: ClusterHistory
    notifier: ChangeNotifier
    rates: Rates
    event_loop_lag: EventLoopLag
    trust: Trust | None  #: for requests to other masters by https

    @property
    def sessions(self) -> AgentSessions:
        """The connected agents; only a leader has any."""

    @property
    def comparer(self) -> Comparer:
        """Compares tasks with earlier ones; only that of a leader knows all keys."""

    @property
    def kept_files(self) -> KeptFiles:
        """Stores the files of kept jobs; only that of a leader does."""

    @property
    def programs(self) -> Programs:
        """The programs whose calls skip the log; only a leader knows any."""

    def free_capacity(self) -> dict[str, HostOffer]:
        """Returns the free capacity of all hosts that are connected to this master."""

    def backup_view(self) -> BackupView:
        """Returns how old this master's newest backup is."""

    async def send_backup(self, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Passes a new backup to `send`, as a saved file without blobs and secrets. Errors: SnapshotFailed, OSError."""

    def refused_requests(self) -> dict[str, int]:
        """Returns how many connections the API's port refused, by reason."""

    async def execute(self, command: AnyLogCommand, origin: Origin | None = None) -> Applied:
        """Proposes a log command, and returns when it is committed and applied on this master.

        Errors: Rejected (by the state), NotLeader (not proposed), OutcomeUnknown (ask again, same request id).
        """

    async def compute[T](self, work: Steps[T]) -> T:
        """Runs sliced work while the state does not change, and returns its result. Heartbeats go on between slices."""

    async def confirm_leadership(self) -> None:
        """Returns once it is certain that this master led after the call began. Errors: NotLeader, OutcomeUnknown."""

    async def barrier(self) -> None:
        """Returns when the state here is at least as new as every write acknowledged before the call.

        Errors: NotLeader, OutcomeUnknown.
        """


class RequestContext(Protocol):
    """What the checks of a log command use of `Api`: the master, its state, and who sent the present request."""

    @property
    def services(self) -> Services: ...
    @property
    def state(self) -> ClusterState: ...
    @property
    def caller(self) -> Caller: ...
