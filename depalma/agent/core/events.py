"""The events that an agent's core takes, besides the leader's frames, and the actions that it answers. [pure]

The driver carries the actions out in order. Times are seconds of the agent's own clock (CLOCK_BOOTTIME), except in
reports.
"""

from __future__ import annotations

from math import inf

from msgspec import Struct
from msgspec.structs import replace

from depalma.agent.core.needs import Need, RendezvousNeed
from depalma.agent.core.worker_key import WorkerKey, worker_key
from depalma.model import AttemptRef, JobSpec, Payload, Report, slots_of
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.attempts.pilots import CallCounts
from depalma.model.attempts.rendezvous import Roster
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.machines.gpus import GpuUse
from depalma.model.output.progress import LastValues
from depalma.model.output.tail import OutputTail
from depalma.model.protocols.agents import (
    Assign,
    Assignment,
    CodeLog,
    EndWorkers,
    Forget,
    HeartbeatAnswer,
    JobTemplate,
    Kill,
    LeasesGranted,
    Refused,
    ReportsCommitted,
    SendSignal,
    Suspended,
    Waiting,
    Welcome,
)
from depalma.model.software.code_tree import CodeEntry
from depalma.model.submission.job_changes import spec_of_attempt
from depalma.model.submission.pruning import Rungs
from depalma.model.submission.reads import ReadPath


class Event(Struct, frozen=True, gc=False):
    """Something that happened on this host."""


class Connected(Event, frozen=True):
    """A Hello was sent, at `sent_s`."""

    sent_s: float


class Disconnected(Event, frozen=True):
    """The connection is gone; tasks go on until the lease expires."""


class HeartbeatSent(Event, frozen=True):
    sequence: int
    sent_s: float


class AttemptsEnded(Event, frozen=True):
    """Attempts ended, by themselves or as ordered. A result that is a digest is still to be uploaded."""

    reports: tuple[Report, ...]


class Uploaded(Event, frozen=True):
    """The masters have an attempt's result, its output files and the end of its output, or (`error`) never will."""

    attempt: AttemptRef
    error: str = ""
    outputs: Payload | None = None
    error_code: str = ""
    tail: OutputTail | None = None  #: where the end of its output is, or why it is lost
    directory: DirectoryReport | None = None
    checkpoint_problem: str = ""  #: why the checkpoint that it left was not committed
    result: Payload | None = None  #: with the digest that the result's file has got
    unwritten_outputs: tuple[int, ...] = ()  #: see `Report`


class FilesStored(Event, frozen=True):
    """The masters have all files of an attempt's scratch directory that they are to get. It is cleared next."""

    attempt: AttemptRef


class Recalled(Event, frozen=True):
    """An executor has given back these unstarted attempts. Of its other attempts, all but the last have ended."""

    executor: int
    attempts: tuple[AttemptRef, ...]
    full: bool = False  #: they did not fit, and for now nothing more does


class WorkerReady(Event, frozen=True):
    worker: int


class WorkerEnded(Event, frozen=True):
    """A worker process is gone. `unread` had not started; all results of the others were delivered before this."""

    worker: int
    unread: tuple[AttemptRef, ...]
    reason: str
    exit_code: int | None
    signal: int | None
    at: float  #: wall clock
    tail: OutputTail | None = None  #: the end of the output of the task that it ran
    error_code: str = ""  #: see `ProcessExit`
    directory: DirectoryReport | None = None


class Prepared(Event, frozen=True):
    """A need is met."""

    need: Need
    digest: str = ""  #: of the tree, for a `CodeNeed`
    roster: Roster | None = None  #: for a `RendezvousNeed`


class Unprepared(Event, frozen=True):
    """A need could not be met. What waits for it is given back, or (`for_good`) fails."""

    need: Need
    error: str
    for_good: bool = False
    error_code: str = "bad_inputs"  #: of that failure
    fault: Fault = Fault(faults.NOT_READY)


class Evicted(Event, frozen=True):
    """A need that was met has to be prepared again."""

    need: Need


class CodeReached(Event, frozen=True):
    """The code tree of `index`, the newest known here, is complete."""

    index: int


class CodeDiffers(Event, frozen=True):
    """The code directory was filled from another log."""

    reason: str


class CodeRepaired(Event, frozen=True):
    """Changed files of these code trees were restored: workers that may have read them are to be replaced."""

    indices: frozenset[int]


class WorkersOutdated(Event, frozen=True):
    """These workers lack slow imports that newly forked ones have, and are to be replaced when they are idle."""

    workers: frozenset[int]


class LeaseLost(Event, frozen=True):
    """The monitor saw the lease expire, or is dead: everything was killed, or has to be."""

    reason: str


class Crowded(Event, frozen=True):
    """A monitor has lowered the priority of its tasks, because too many threads are ready to run."""


class Rejoined(Event, frozen=True):
    """Everything is dead; the agent goes on as a new incarnation."""

    incarnation: str


class Stopping(Event, frozen=True):
    """The agent was told to stop."""

    hands_over: bool = False  #: its commands go on, for the next agent


class CallBegan(Event, frozen=True):
    """A pilot has begun a call."""

    attempt: AttemptRef


class Polled(Event, frozen=True):
    """A task has asked `should_stop()`."""

    attempt: AttemptRef


class Notice(Struct, frozen=True):
    """How an attempt that was warned is going to be ended (`warnings.py`)."""

    outcome: str
    reason: str
    end_s: float = inf  #: when; a time limit has its own clock, which stops while the task is suspended
    heard: bool = False  #: it was sent its signal, or has asked since


class OutlivingCommand(Struct, frozen=True):
    """What the next agent has to know of a running command. It may be of the next release: only add fields."""

    template: JobTemplate
    assignment: Assignment
    slot: int
    since_s: float  #: when it started, not counting the time for which it was suspended
    suspended: frozenset[str]  #: the reasons
    suspended_since_s: float
    forced_outcome: str
    reason: str
    grace_s: float
    polls: bool = False
    notice: Notice | None = None
    ports: dict[str, int] = {}
    warnings: dict[str, str] = {}
    limit_code: str = ""
    outputs: tuple[str, ...] = ()

    @property
    def ref(self) -> AttemptRef:
        return self.assignment.job, self.assignment.task, self.assignment.attempt


class TookOver(Event, frozen=True):
    """These commands have outlived the last agent, each with its deadline. This event comes before any other work."""

    welcome: Welcome  #: the last one that that agent got
    lease_until_s: float
    commands: tuple[tuple[OutlivingCommand, float], ...]


class OwnerChanged(Event, frozen=True):
    """Whether the owner of the machine uses it (`reason`), and what that means for what runs here."""

    reason: str = ""  #: empty: he does not
    step: str = ""  #: for humans: the last of `owner_policy.STEPS` that is taken
    lower: bool = False  #: tasks run at the lowest priority
    suspend: bool = False  #: tasks are suspended
    end: bool = False  #: tasks that are restartable end here and run elsewhere
    grace_s: float = 0.0  #: between SIGTERM and SIGKILL
    end_all: bool = False  #: so do those that are not
    frees_gpus: bool = False  #: tasks with a GPU and a checkpoint end now: suspended, they would keep its memory


class LimitReached(Event, frozen=True):
    """A feature wants a running attempt ended, for example because the attempt is idle."""

    attempt: AttemptRef
    order: StopOrder
    error_code: str = ""  #: of the outcome `failed`


#: The topic of the warning that files which the attempt wrote were thrown away at its end.
DROPPED_FILES = "dropped files"
#: The topic of the warning that an ended attempt has for as long as it waits for room in the store.
AWAITS_ROOM = "room"


class WarnUser(Event, frozen=True):
    """The user of an attempt should know something that does not fail the attempt.

    Views show the text until another of the same topic replaces it; an empty text withdraws the warning. This works
    from the assignment until `Uploaded`. While the attempt runs, a new text also goes to its stderr and its terminals.
    """

    attempt: AttemptRef
    topic: str
    text: str


class Tick(Event, frozen=True):
    """Some time has passed (about 0.1 s)."""


#: The core also takes these frames of the leader as they are.
AnyEvent = (
    Event | SendSignal | LeasesGranted | EndWorkers | Welcome | Refused | HeartbeatAnswer | Assign | Kill | Forget
    | Suspended | Waiting | ReportsCommitted | CodeLog
)  # fmt: skip


class LocalJob:
    """A job on this host: what its attempts share."""

    __slots__ = (
        "alternative", "alternatives", "attempt_count", "average_s", "code_index", "id", "is_function", "key",
        "link_targets", "needs", "prefetch", "problem", "spec", "template", "weight", "worker_key",
    )  # fmt: skip

    def __init__(self, template: JobTemplate, needs: tuple[Need, ...], problem: str) -> None:
        self.template = template
        self.id: int = template.job
        self.key = self.id  #: the name by which workers know it; each alternative has its own
        self.alternative = 0
        self.alternatives: dict[int, LocalJob] = {}
        self.spec: JobSpec = template.spec
        self.is_function = template.spec.kind == "function"
        self.code_index: int = max(0, template.code_index)
        self.worker_key = (
            worker_key(self.spec, self.id, self.code_index, template.proven_user) if self.is_function else None
        )
        self.needs = needs  #: what every attempt waits for
        self.link_targets: dict[ReadPath, list[str]] = {}  #: where links lead out of the paths that its tasks read
        self.problem = problem  #: why this host cannot run it; empty = it can
        self.average_s = -1.0  #: how long its tasks take; negative = not known yet
        self.prefetch = 1  #: how many of them an executor may be given at once
        self.attempt_count = 0  #: attempts that are here
        self.weight = min(1.0, slots_of(template.spec.cpus))  #: how much of a slot each takes here

    @property
    def has_attempts(self) -> bool:
        """Whether any attempt of this job is on this host, under any of its alternatives."""
        return self.attempt_count > 0 or any(job.attempt_count for job in self.alternatives.values())

    def follow(self, template: JobTemplate) -> None:
        """Adopts a newer revision of the template. Attempts here get its time limit and `keep`, but no resources."""
        if template.revision > self.template.revision:
            self.template = template
            for job in (self, *self.alternatives.values()):
                job.spec = replace(job.spec, timeout_s=template.spec.timeout_s, keep=template.spec.keep)

    def as_alternative(self, number: int) -> LocalJob:
        """Returns the job with the resources of one of the alternative requests that it lists; 0 is its main request.

        The result is cached, and has a key of its own, so that workers tell it from the other alternatives.
        """
        if not number and not self.template.earlier_requests:
            return self
        job = self.alternatives.get(number)
        if job is None:
            spec = spec_of_attempt(self.template.spec, self.template.earlier_requests, number)
            template = replace(self.template, spec=spec)
            job = self.alternatives[number] = LocalJob(template, self.needs, self.problem)
            job.alternative = number
            job.key = -(1_000 * self.id + number)
        return job


class LocalAttempt:
    """An attempt that is on this host and has not been reported."""

    __slots__ = (
        "announced",
        "argument",
        "asked_lease_s",
        "assigned_s",
        "calls",
        "executor",
        "exit_version",
        "exited_ago_s",
        "forced_outcome",
        "gpu_use",
        "grace_s",
        "has_planned_version",
        "idle_in_gang_s",
        "is_between_calls",
        "is_cancelled",
        "job",
        "last_values",
        "limit_code",
        "loss",
        "missing_needs",
        "neighbours_fault",
        "notice",
        "outliving",
        "outputs",
        "polls",
        "ports",
        "preparation",
        "reason",
        "ref",
        "rungs",
        "state",
        "system_exit",
        "undisturbed_until_s",
        "warnings",
        "was_terminated",
        "was_used",
        "worker_key",
    )  # fmt: skip

    def __init__(self, ref: AttemptRef, job: LocalJob, argument: Assignment, assigned_s: float) -> None:
        self.ref = ref
        self.job = job
        self.argument = argument
        self.worker_key = job.worker_key  #: None = it is a command
        if argument.user_code and job.worker_key is not None:
            self.worker_key = job.worker_key._replace(user_code=argument.user_code)
        if argument.stamps and self.worker_key is not None:
            self.worker_key = self.worker_key._replace(stamps=argument.stamps)
        if argument.worker is not None and self.worker_key is not None:
            self.worker_key = self.worker_key._replace(kept=argument.worker, isolated=False)
        self.assigned_s = assigned_s
        self.state = "preparing"  #: preparing, waiting, sent (to an executor), uploading
        self.missing_needs = 0
        self.executor = -1
        self.announced = False  #: it was reported as started
        self.asked_lease_s = 0.0  #: the lease of its own that it has, or that was asked for on this connection
        self.outliving: OutlivingCommand | None = None  #: what the monitor has of it for the next agent
        self.is_cancelled = False  #: the leader has cancelled it, perhaps only after its process had ended
        self.forced_outcome = ""  #: it was told to end, and this is to be reported; `forget` = report nothing
        self.reason = ""  #: why
        self.limit_code = ""  #: the error code of the limit for which it is to fail
        self.grace_s: float = job.spec.grace_s  #: between SIGTERM and SIGKILL
        self.was_used = False  #: a user has sent it something since agent/idle_tasks.py last looked
        self.idle_in_gang_s: float | None = None  #: for its samples, if it is to end only when its whole gang is idle
        self.outputs = job.spec.outputs  #: those of a map get the task's values when its command is started
        self.ports: dict[str, int] = {}  #: by name, once they are chosen
        self.preparation = ""  #: the initializer or `setup` that its worker runs for it now
        self.calls: CallCounts | None = None  #: of a pilot
        self.is_between_calls = bool(job.spec.pilots_of)  #: it is a pilot that runs no call, so no time limit counts
        self.polls = False  #: it has asked `should_stop()`
        self.notice: Notice | None = None
        self.warnings: dict[str, str] = {}  #: for its user, by topic
        self.last_values: LastValues = argument.checkpoint_values  #: what it has reported, once it has ended
        self.rungs: Rungs = ()  #: once it has ended
        self.gpu_use: GpuUse | None = None  #: once it has ended
        self.system_exit: int | None = None  #: the code with which its function has called `sys.exit`
        self.was_terminated = False  #: see `ProcessExit`
        self.loss = ""  #: files that it has written are known to be dropped or cut, so it fails with this error
        self.neighbours_fault = ""  #: once it has failed: which task had more than its part of their card
        self.exited_ago_s = 0.0  #: how long after its exit the monitor has told of it; the runner sets it
        self.undisturbed_until_s = 0.0  #: it is known to have been neither warned nor stopped before this time
        self.exit_version = ""  #: once it has ended: the origin of the version that it leaves, if any
        self.has_planned_version = argument.has_planned_version  #: by a commit or an interval, as far as is known

    @property
    def rank(self) -> int:
        """The attempt's place in its gang; 0 if it is in none."""
        return (self.ref[1] - self.job.spec.first_index) % (len(self.argument.gang) or 1)

    @property
    def follows_rank_0(self) -> bool:
        """Whether it is a further rank of a job over several hosts, and so only adds its files to rank 0's versions."""
        return bool(self.job.spec.hosts and self.rank)

    @property
    def rendezvous_need(self) -> RendezvousNeed:
        """The need for which the attempt waits until all members of its job have met."""
        return RendezvousNeed(self.ref, self.argument.fence)

    @property
    def awaits_room(self) -> bool:
        """Whether the attempt has ended, and the store has no room for its results or its last checkpoint."""
        return AWAITS_ROOM in self.warnings

    @property
    def is_being_ended(self) -> bool:
        """Whether the agent has decided the attempt's outcome. `returned` is none: it applies only if unstarted."""
        return self.forced_outcome not in ("", "returned")

    @property
    def should_stop(self) -> bool:
        """Whether the attempt has been warned, or is being ended."""
        return self.notice is not None or self.is_being_ended


class Action(Struct, frozen=True, gc=False):
    """Something that the driver is to do."""


class Launch(Action, frozen=True):
    """Start commands on a slot, one after the other, behind those that it was given before."""

    executor: int
    slot: int
    attempts: tuple[LocalAttempt, ...]


class StopCommand(Action, frozen=True):
    """End a command that has started."""

    attempt: AttemptRef
    grace_s: float


class Signal(Action, frozen=True):
    """Send a signal, named as in model/attempts/signals.py, to a running attempt."""

    attempt: AttemptRef
    name: str


class PrintWarning(Action, frozen=True):
    """Add a line to the standard error of a running attempt, and show it on the terminals in the attempt."""

    attempt: AttemptRef
    text: str


class LetSave(Action, frozen=True):
    """Let an attempt that is about to be evicted run until its end, even if it is suspended."""

    attempt: AttemptRef


class StartWorker(Action, frozen=True):
    """Start a worker process that runs the tasks of one key."""

    worker: int
    key: WorkerKey
    job: LocalJob  #: of its first task


class SendTasks(Action, frozen=True):
    """Hand attempts to a worker, in this order; those that do not fit come back as Recalled."""

    worker: int
    attempts: tuple[LocalAttempt, ...]


class Recall(Action, frozen=True):
    """Take back what has not started; always answered by Recalled."""

    executor: int


class StopWorker(Action, frozen=True):
    worker: int
    grace_s: float


class Suspend(Action, frozen=True):
    """Suspend what runs on an executor (None: on all, and what starts later), as long as there is any reason."""

    executor: int | None
    reason: str


class Resume(Action, frozen=True):
    """Withdraw one reason for suspending an executor (None: all of them)."""

    executor: int | None
    reason: str


class Lower(Action, frozen=True):
    """Run everything at the lowest priority, or as usual again."""

    lowered: bool


class EndForkServers(Action, frozen=True):
    """End the fork servers of these code indices: they may have imported files that were changed."""

    indices: frozenset[int]


class Prepare(Action, frozen=True):
    """Have its feature prepare a need; answered by Prepared or Unprepared."""

    need: Need


class Upload(Action, frozen=True):
    """Upload a result, the files that match `outputs` and (`tail`) the end of the output; answered by Uploaded."""

    attempt: AttemptRef
    digest: str  #: the provisional name of the result's file, which the worker has not hashed
    size_bytes: int
    outputs: tuple[str, ...] = ()
    tail: bool = False
    directory: DirectoryReport | None = None  #: if the files of its scratch directory are to be kept
    checkpoint: bool = False  #: make a version of its checkpoint directory first
    named_files: tuple[str, ...] = ()  #: patterns of its outputs; what is not uploaded of them stays on this host
    may_lack_outputs: bool = False  #: another member of its gang may write them, which the masters check
    blames_neighbours: bool = False  #: it has failed on a shared card, so first look whether another task is at fault
    stores_left_files: bool = False  #: the files of `directory` are its outputs, since its job is kept and names none
    checks_reads: bool = False  #: it has succeeded only if the paths that it reads in place are still the same


class KeepReports(Action, frozen=True):
    """Keep reports on disk until they are committed; `send`: and send them."""

    reports: tuple[Report, ...]
    send: bool


class SendReports(Action, frozen=True):
    """Send reports that are on disk already."""

    reports: tuple[Report, ...]


class ReportStarted(Action, frozen=True):
    """Tell the leader that these attempts run, and for how many seconds they have."""

    tasks: tuple[tuple[int, int, int, float], ...]


class RenewLease(Action, frozen=True):
    """Tell the monitor the deadlines."""

    until_s: float  #: the end of the host's lease
    longer: dict[AttemptRef, float] = {}  #: the ends of the attempts' own leases


class ConfirmWorkersEnded(Action, frozen=True):
    """Tell the leader that no process of these kept workers is left."""

    workers: tuple[AttemptRef, ...]


class RequestLeases(Action, frozen=True):
    """Ask the leader for leases of so many seconds."""

    leases: tuple[tuple[AttemptRef, float], ...]


class LetOutlive(Action, frozen=True):
    """Let a command go on if this agent ends. The action is repeated whenever the description has changed."""

    command: OutlivingCommand


class Release(Action, frozen=True):
    """Have the monitor forget an outliving command: its end has been dealt with."""

    attempt: AttemptRef


class ApplyCode(Action, frozen=True):
    entries: tuple[CodeEntry, ...]
    again: bool = False


class Reconnect(Action, frozen=True):
    """Close this connection and open another one."""

    reason: str
    is_refusal: bool = False  #: the leader has not accepted this agent, which the session has logged


class ResetCode(Action, frozen=True):
    """Throw the code away, which is that of another log, and begin at index 0."""


class KillAll(Action, frozen=True):
    """Kill everything, then exit or come back as a new incarnation, as configured (`must_rejoin`: come back)."""

    reason: str
    must_rejoin: bool


class Leave(Action, frozen=True):
    """Kill everything and exit: this cluster does not want this agent."""

    reason: str
