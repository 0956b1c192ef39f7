"""The interfaces through which the leader's services use the master process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from depalma.common.config import ClusterConfig, Secrets
from depalma.errors import Rejected
from depalma.master.blobs.service import BlobService
from depalma.master.leader.rates import Rates
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AnyLogCommand, Applied, LogCommandRejected
from depalma.master.state.steps import Steps


class ArchiveOfJobs(Protocol):
    """The masters' archives of finished jobs."""

    async def keep_on_majority(self, jobs: Sequence[int]) -> set[int]:
        """Asks all masters to archive the jobs; returns those that a majority has archived."""


class LeaderContext(Protocol):
    """The master, as its leader's services use it."""

    master_id: str
    config: ClusterConfig
    secrets: Secrets
    blobs: BlobService
    rates: Rates
    clock: Callable[[], float]  #: monotonic seconds, including suspend
    wall: Callable[[], float]  #: seconds since the epoch, for `at` fields
    spent: Callable[[], float]  #: processor time of this thread, in seconds

    @property
    def state(self) -> ClusterState:
        """The replicated state; read it on the event loop's thread only."""

    @property
    def term(self) -> int:
        """The current Raft term."""

    @property
    def leading(self) -> bool:
        """Whether this master leads, as far as it knows."""

    @property
    def archive(self) -> ArchiveOfJobs:
        """Keeps the finished jobs that the state forgets."""

    async def record_masters(self) -> None:
        """Puts the member list into the log, if it has none. Errors: MembershipRefused, NotLeader, OutcomeUnknown."""

    async def execute(self, command: AnyLogCommand) -> Applied:
        """Proposes the log command and waits until it is applied. Errors: Rejected, NotLeader, OutcomeUnknown."""

    async def compute[T](self, work: Steps[T]) -> T:
        """Runs stepwise work during which the state does not change, and returns its result.

        Long work yields to the event loop between its steps, so that heartbeats go on.
        """

    async def barrier(self) -> None:
        """Returns once it is certain that this master led after the call began. Errors: NotLeader, OutcomeUnknown."""

    async def confirm_leadership(self) -> None:
        """Like `barrier`, but does not wait for a long log command to be applied. Errors: NotLeader, OutcomeUnknown."""


class CommandRefused(Rejected):
    """The state has refused a log command.

    `job` is the job that the state does not have, if that is the cause; else 0.
    """

    def __init__(self, outcome: LogCommandRejected) -> None:
        super().__init__(outcome.message, code=outcome.code)
        self.job = outcome.job
