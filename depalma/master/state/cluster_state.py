"""The replicated state: everything that all masters hold alike. [pure]"""

from __future__ import annotations

from collections import deque

from msgspec import Struct, field

from depalma.master.state.audit import KEEP_ENTRIES, AuditEntry
from depalma.master.state.commands.base import Origin
from depalma.master.state.event_log import Detail, EventLog
from depalma.master.state.host_trust import Invitation
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.missing_outputs import fail_if_without_outputs
from depalma.master.state.outbox import Webhooks
from depalma.master.state.queue.concurrency_limits import ConcurrencyLimits
from depalma.master.state.queue.host_index import HostIndex
from depalma.master.state.queue.memory_ranges import follow_queued_tasks
from depalma.master.state.queue.nested_jobs import NestedJobs
from depalma.master.state.queue.quotas import Quotas
from depalma.master.state.queue.ready_jobs import ReadyJobs
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.master.state.queue.storage_holds import follow_holds
from depalma.master.state.queue.timers import Timers
from depalma.master.state.queue.user_shares import FairShares, UserUsage
from depalma.master.state.queue.waiters import Dependents
from depalma.master.state.request_dedup import RequestDedup
from depalma.master.state.schedule import Schedule
from depalma.master.state.steps import Steps
from depalma.master.state.task_states import FAILED
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.master.state.users import SignIn, Users
from depalma.model import AttemptRef, JobSpec, MasterAddress
from depalma.model.data.checkpoints import Restore
from depalma.model.data.data_sets import DataSet
from depalma.model.data.storage_holds import StorageHold
from depalma.model.machines.hosts import Revocations
from depalma.model.output.progress import TaskSample
from depalma.model.software.code_tree import CodeEntry, code_tree_at, tree_digest
from depalma.upgrades.task_sentences import need_in

#: A priority that has got nothing for so long gets a task.
AGE_S = 3600.0


class Changes(Struct, gc=False):
    """What has changed since the last drain, so that waiting readers can be woken. Not replicated, nor in snapshots."""

    jobs: set[int]
    hosts: set[str]
    code: bool = False
    masters: bool = False
    webhooks: set[str] = field(default_factory=set)
    forgotten: list[Job] = field(default_factory=list)  #: to be freed by whoever drains, at the pace that suits it
    audited: list[AuditEntry] = field(default_factory=list)  #: to be written to the files of the audit log
    restored: bool = False  #: the state came from a snapshot
    stopping: dict[int, list[int]] = field(default_factory=dict)  #: by job, the tasks that have got an order to stop


class ClusterState:
    """The jobs, the hosts and the code log. Only `machine.apply` changes it; read it on the same thread."""

    __slots__ = (
        "_trees",
        "age_s",
        "audit",
        "changes",
        "code",
        "counted_requests",
        "data_sets",
        "dedup",
        "dependents",
        "events",
        "founded_at",
        "hides_gpus",
        "host_index",
        "hosts",
        "invitations",
        "is_in_use",
        "jobs",
        "limits",
        "log_release",
        "masters",
        "nested",
        "next_job",
        "origin",
        "quotas",
        "ready",
        "removed",
        "restore",
        "revocations",
        "samples",
        "schedules",
        "shares",
        "sign_ins",
        "storage_holds",
        "term",
        "timers",
        "users",
        "version",
        "webhooks",
    )  # fmt: skip

    def __init__(self) -> None:
        self.version = 0  #: commands applied, refused ones included
        self.term = 0  #: highest term of a leader that assigned tasks
        self.hides_gpus = False  #: the default of the setting `hide_gpus`: whether the cluster began with 0.4 or later
        self.log_release = 1  #: the release by whose rules the log is being applied; see `replays_before`
        self.next_job = 1  #: id of the next job
        self.restore: Restore | None = None
        #: See `note_founding`; 0 if not known. Releases before 0.6 did not record it, so no outcome depends on it.
        self.founded_at = 0.0
        self.jobs: dict[int, Job] = {}  #: in order of id
        self.hosts: dict[str, Host] = {}
        self.masters: dict[str, MasterAddress] = {}  #: empty until the first leader has recorded them
        self.invitations: dict[str, Invitation] = {}  #: by the hash of the secret
        self.removed: set[str] = set()  #: hosts of the cluster file that were removed, and stay so
        self.revocations = Revocations()
        self.schedules: dict[str, Schedule] = {}
        self.data_sets: dict[str, DataSet] = {}
        self.code: list[CodeEntry] = []  #: entry n stands at n - 1
        self.dedup = RequestDedup()
        self.events = EventLog()
        self.users = Users()
        self.sign_ins: dict[str, SignIn] = {}  #: by id, the oldest first
        self.audit: deque[AuditEntry] = deque(maxlen=KEEP_ENTRIES)
        self.origin: Origin | None = None  #: of the command that is being applied
        self.is_in_use = False  #: a long command or computation has paused, and readers wait; see DESIGN.md
        self.webhooks = Webhooks()
        self.limits = ConcurrencyLimits()
        self.quotas = Quotas(self.hosts)
        self.shares = FairShares()
        self.storage_holds: frozenset[StorageHold] = frozenset()
        self.age_s = AGE_S  #: 0 = a priority that gets nothing waits for ever
        self.ready = ReadyJobs(self.limits, self.shares, self.quotas)  #: derived
        self.host_index = HostIndex()  #: derived
        self.dependents = Dependents()  #: derived
        self.nested = NestedJobs()  #: derived
        self.timers = Timers()  #: derived
        #: By job with alternatives: how many tasks with which request were charged to shares and quotas; derived.
        self.counted_requests: dict[int, list[tuple[ResourceRequest, int]]] = {}
        #: by job and index, what agents last told the leader of running tasks; soft, and never read by a command
        self.samples: dict[int, dict[int, TaskSample]] = {}
        self.changes = Changes(set(), set())
        self._trees: dict[int, str] = {0: ""}

    @classmethod
    def empty(cls) -> ClusterState:
        """Returns the state before the first command."""
        return cls()

    def replays_before(self, release: int) -> bool:
        """Returns whether the entry that is being applied was made under the rules from before a release.

        A log must give the state that it gave when it was written. So each rule that has changed asks this, with a
        comment that begins with "Old rule".
        """
        return self.log_release < release

    @property
    def code_index(self) -> int:
        """Returns the number of the newest entry of the code log, 0 when it is empty."""
        return len(self.code)

    def code_index_for(self, spec: JobSpec) -> int:
        """Returns the entry of the code log that a job gets if it is submitted now."""
        return self.code_index if spec.code_index < 0 else spec.code_index

    @property
    def authenticated_user(self) -> str:
        """Returns who sent the command that is being applied; empty unless a personal token proves it."""
        return self.origin.user if self.origin is not None and self.origin.proven else ""

    def code_in_force(self) -> dict[str, CodeEntry]:
        """Returns the entry of the code log that currently applies to each name."""
        return code_tree_at(self.code, self.code_index)

    def tree_digest(self, index: int) -> str:
        """Returns the digest of the code at `index`. Errors: KeyError beyond the log."""
        digest = self._trees.get(index)
        if digest is None:
            if not 0 <= index <= len(self.code):
                raise KeyError(index)
            digest = self._trees[index] = tree_digest(code_tree_at(self.code, index))
        return digest

    def cancel_in_steps(
        self, job: Job, at: float, by: str = "", reason: str = "", need: UnmetNeed | None = None
    ) -> Steps[None]:
        """Cancels a job and records the event. `by` is who asked, `reason` another cause. The caller
        settles the job."""
        if self.replays_before(5):  # Old rule: only the reason names what was waited for.
            need = need_in(reason)
        waited = yield from job.cancel(at, by, reason, need)
        detail: Detail = {"by": by, "cancelled": waited, "running": len(job.running)}
        if reason:
            detail = {"by": by, "reason": reason, "cancelled": waited, "running": len(job.running)}
        self.events.add("job.cancelled", at, job=job.id, detail=detail)

    def settle_alone(self, job: Job, at: float) -> None:
        """Ends a changed job if no task is left, and updates its counts and indexes. Leaves its dependents alone."""
        if job.cancelled:
            # Not done in `Job.cancel`: a start time that is due in the same log command must still count as an effect.
            job.wake()
            if job.unmet:
                self.dependents.drop(job)
        if not job.open and job.finished_at is None and job.done.ended == len(job.states) and not job.waits:
            if ref := self.require_outputs(job):
                self.events.add("task.finished", at, refs=(ref,), words=bytes([FAILED]))
            job.end(at)
            if job.unmet:
                self.dependents.drop(job)
            self.events.add("job.finished", at, job=job.id, detail={"state": job.state(), "exit_code": job.exit_code})
        self.count(job, at)
        if job.resumption is not None:
            follow_queued_tasks(job, job.resumption, self.ready)
        if self.storage_holds or job.storage_hold:
            follow_holds(job, self.storage_holds)
        self.ready.refresh(job, at)
        self.nested.refresh(job)
        self.changes.jobs.add(job.id)

    def require_outputs(self, job: Job) -> AttemptRef | None:
        """Fails one task of a job that is about to succeed without any named output, and returns its attempt."""
        return None if self.replays_before(8) else fail_if_without_outputs(job)  # Old rule: such a job succeeds.

    def count(self, job: Job, at: float) -> None:
        """Charges the change in the job's number of tasks on hosts to its user's share, and to limits and quotas."""
        tasks = len(job.running) - job.awaiting_room - job.counted
        if not tasks:
            return
        job.counted += tasks
        usage = self.shares.usage(job.spec.user)
        self.shares.accrue(usage, at)
        usage.tasks += tasks
        if job.requests_differ:
            self._count_alternatives(job, usage)
        else:
            usage.slots += tasks * job.request.slots
            self.quotas.count(job, job.request, tasks)
        self.limits.count(job, tasks)
        self.ready.used(usage)
        if tasks > 0:
            self.ready.fed(job.spec.priority, at)

    def _count_alternatives(self, job: Job, usage: UserUsage) -> None:
        """Updates used slots and quotas for a job whose attempts have different requests, by the difference per
        request.
        """
        now, before = job.on_hosts(), self.counted_requests.pop(job.id, [])
        if now:
            self.counted_requests[job.id] = now
        changes: dict[ResourceRequest, int] = {}
        for request, count in [*now, *((request, -count) for request, count in before)]:
            changes[request] = changes.get(request, 0) + count  # two alternatives may take the same
        for request, more in changes.items():
            if more:
                usage.slots += more * request.slots
                self.quotas.count(job, request, more)

    def settle_host(self, host: Host, at: float) -> None:
        """Completes a host's pending removal or drain if its last attempt has left."""
        self.changes.hosts.add(host.name)
        if host.attempts:
            return
        if host.removing:
            self.remove_host(host, at)
        elif host.drain is not None and host.drain.done_at is None and not host.drain.awaits_copies:
            host.drain.done_at = at
            self.events.add("host.drained", at, host=host.name, detail={"reason": host.drain.reason})

    def remove_host(self, host: Host, at: float) -> None:
        """Removes a host without attempts. If the cluster file lists it, it is remembered so that no leader adds it
        again.
        """
        del self.hosts[host.name]
        if host.from_file:
            self.removed.add(host.name)
        self.events.add("host.removed", at, host=host.name, detail={"reason": host.removing})
        self.changes.hosts.add(host.name)
        self.host_index.note((host.name,), self.hosts)
        self.quotas.forget_cards()

    def note_founding(self, at: float) -> None:
        """Records `at` as the time of the cluster's founding, if no master or host has been recorded before."""
        if not (self.founded_at or self.masters or self.hosts or self.term or self.restore):
            self.founded_at = at
