"""The frames between an agent and the leader: msgpack, one WebSocket that the agent opens (`/v1/agent`).

Both sides decode into these closed unions with the size limits below; anything else closes the connection.
Messages carry the leader's term; an agent refuses a message of an older term than it has seen. Reports are resent until
`ReportsCommitted` names them; a master records an attempt's outcome once, so resending is harmless.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct

from depalma.model import AttemptRef, HostFacts, JobSpec, Load, LoadHistory, ProcessView, Report
from depalma.model.attempts.rendezvous import Offer, Roster, Step
from depalma.model.data.checkpoints import Checkpoint, CommitWarning, RankFiles
from depalma.model.data.job_paths import SubmitDirectory
from depalma.model.data.task_parts import Part
from depalma.model.jobs import Alternative
from depalma.model.machines.gpu_fractions import WHOLE, parts_of
from depalma.model.machines.gpus import Card
from depalma.model.machines.hosts import HealthReport
from depalma.model.machines.lease import SurvivalRule
from depalma.model.machines.owner_policy import HostPause, OwnerPolicy
from depalma.model.output.progress import AttemptCurves, LastValues, TaskSample
from depalma.model.software.code_tree import CodeEntry
from depalma.model.software.environments import FailureKind, Platform
from depalma.model.software.images import Image
from depalma.model.submission.reads import ReadPath

#: Of the WebSocket. Masters that do not confirm it are too old to refuse an agent of a later release by themselves.
SUBPROTOCOL = "depalma"
MAX_FRAME_BYTES = 16 * 1024 * 1024
#: Headers of the WebSocket request: who connects, besides the bearer token of the agents.
HOST_HEADER = "Depalma-Host"


class Frame(Struct, frozen=True, array_like=True, gc=False):
    """Base of all frames."""


# ---------------------------------------------------------------- agent → leader


class Hello(Frame, frozen=True, tag="hello"):
    """First frame. `running`: attempts that live on this host, waiting ones included; `unreported`: ended ones whose
    report is not known to be committed (the reports follow)."""

    retired_0: int
    host: str
    incarnation: str
    facts: HostFacts
    code_index: int
    running: tuple[AttemptRef, ...]
    unreported: tuple[AttemptRef, ...]
    # Nobody reads the `retired` fields. They keep the later ones where an agent of the previous release has them.
    retired_1: bool = False
    retired_2: bool = False
    retired_3: bool = False
    #: incarnations of this host of which nothing lives but `running`
    over: tuple[str, ...] = ()
    retired_4: bool = False
    retired_5: bool = False
    health: HealthReport | None = None
    was_welcomed: bool = False  #: some leader has recorded this incarnation before


class Heartbeat(Frame, frozen=True, tag="beat"):
    """`sent_s` is the agent's own monotonic clock; the answer echoes it, and the lease runs from it."""

    sequence: int
    sent_s: float
    load: Load
    free_slots: int
    leaving: bool = False  #: the agent stops; it takes no more work, and goes once this is answered
    health: HealthReport | None = None
    #: Members of jobs over several hosts that were signalled to save, since they will be moved; each with the reason.
    warned_members: tuple[tuple[AttemptRef, str], ...] = ()
    #: Attempts of a stopping agent that only upload. If the host falls silent, nobody waits for their own leases.
    ended: tuple[AttemptRef, ...] = ()


class Started(Frame, frozen=True, tag="started"):
    """Attempts that have been running for a moment (short ones are only reported at their end)."""

    tasks: tuple[tuple[int, int, int, float], ...]


class AskLeases(Frame, frozen=True, tag="ask_leases"):
    """Asks for leases of so many seconds for running attempts."""

    leases: tuple[tuple[AttemptRef, float], ...]


class WorkersEnded(Frame, frozen=True, tag="workers_ended"):
    """Answers EndWorkers, once no process of these workers is left."""

    workers: tuple[AttemptRef, ...]


class Reports(Frame, frozen=True, tag="reports"):
    reports: tuple[Report, ...]


class CodeAcknowledged(Frame, frozen=True, tag="code_ack"):
    """The tree of `index` is complete on this host. The signature is HMAC-SHA256 with the agents' key over
    `host\\0index\\0tree_digest`, hex."""

    index: int
    tree_digest: str
    signature: str
    exit_code: int | None = None  #: when the entry is a command
    output: str = ""  #: its last lines


class CodeProblem(Frame, frozen=True, tag="code_problem"):
    """Entry `index` cannot be applied here."""

    index: int
    reason: str
    exit_code: int | None = None
    output: str = ""


class Processes(Frame, frozen=True, tag="processes"):
    """Answers AskProcesses."""

    request: int
    processes: tuple[ProcessView, ...]


class LoadHistoryAnswer(Frame, frozen=True, tag="load_history"):
    """Answers AskLoadHistory."""

    request: int
    history: LoadHistory


class Installed(Frame, frozen=True, tag="installed"):
    """Answers AskInstalled."""

    request: int
    modules: tuple[str, ...]


class DirectoryAnswer(Frame, frozen=True, tag="directory"):
    """Answers AskDirectory."""

    request: int
    is_shared: bool | None  #: None = no process could look


class StampsAnswer(Frame, frozen=True, tag="stamps"):
    """Answers AskStamps."""

    request: int
    stamps: bytes  #: one after the other; none if no process could look


class PrivateWorkersEnded(Frame, frozen=True, tag="private_workers_ended"):
    """Answers EndPrivateWorkers, with the cause for each worker that has not exited cleanly."""

    request: int
    problems: tuple[str, ...]
    has_killed: bool = False  #: a worker was killed because its exit took too long


class Output(Frame, frozen=True, tag="output"):
    """Answers AskOutput: bytes from `offset`, the file's size now, and whether the attempt has ended."""

    request: int
    data: bytes
    size_bytes: int
    ended: bool
    error: str = ""
    hits: tuple[tuple[int, str], ...] | None = None  #: of a search, instead of `data`: lines and their offsets
    searched_to: int = 0
    #: the lengths of the stretches of `data`, from stderr and stdout by turns
    runs: tuple[int, ...] | None = None
    lines_before: int | None = None  #: line feeds before the offset, if they were asked for and could be counted
    modified_ns: int = 0  #: when the file of a running attempt was last changed
    cause: str = ""  #: of `error`, if programs act on it (model/data/working_directory.py)
    gap: tuple[int, int] | None = None  #: if output was cut for its size: the offset after that, and the missing bytes


class Samples(Frame, frozen=True, tag="samples"):
    """All running attempts of the host, but for very young ones."""

    tasks: tuple[TaskSample, ...]


class CurvesAnswer(Frame, frozen=True, tag="curves"):
    """Answers AskCurves, in the order of its attempts."""

    request: int
    curves: tuple[AttemptCurves, ...]


class OwnerReport(Frame, frozen=True, tag="owner"):
    """Whether the owner of the machine uses it (`reason`; empty: no), and how far tasks were evicted."""

    reason: str = ""
    step: str = ""  #: lowered, suspended, warned, requeued; the last one that was taken
    suspended: bool = False  #: the tasks that were not told to end are suspended


class CheckpointStored(Frame, frozen=True, tag="checkpoint"):
    """The masters have this archive: commit it. Sent again until it is answered."""

    attempt: AttemptRef
    fence: int
    checkpoint: Checkpoint
    warnings: tuple[CommitWarning, ...] = ()  #: about its files; a repeat may bring new ones


class RankFilesAnswer(Frame, frozen=True, tag="rank_files"):
    """Answers AskRankFiles. The masters have the archive."""

    request: int
    files: RankFiles | None = None  #: None if they come later, with the rank's own exit
    problem: str = ""
    is_running: bool = True  #: False: there is no answer, since the rank is just starting or ending


class RendezvousOffer(Frame, frozen=True, tag="rendezvous_offer"):
    """A member of a job over several hosts is ready to start. Sent again until it has started or ended."""

    attempt: AttemptRef
    fence: int
    offer: Offer


class MemberState(Frame, frozen=True, tag="member"):
    """Answers AskMember."""

    request: int
    roster: Roster | None
    is_leaving: bool  #: it is being ended, or was, for a reason outside its program


class EnvironmentList(Frame, frozen=True, tag="environments"):
    """The keys of all projects' environments here. Sent after each change and each welcome."""

    platform: Platform
    ready: tuple[str, ...]
    installing: tuple[str, ...]


class CardList(Frame, frozen=True, tag="cards"):
    """The GPUs that the agent may see. Sent after each change and each welcome."""

    cards: tuple[Card, ...]


class InstallationFailed(Frame, frozen=True, tag="installation_failed"):
    """An installation has failed. The last line of `error` is its summary.

    It is sent before the `EnvironmentList` that lacks this environment.
    """

    key: str
    kind: FailureKind
    error: str


class PackageFiles(Frame, frozen=True, tag="package_files"):
    """Answers AskPackageFiles with a blob that this host holds; an empty digest if it could make none."""

    request: int
    digest: str


class Reach(Frame, frozen=True, tag="reach"):
    """Answers AskReach."""

    request: int
    reachable: tuple[str, ...]
    has_python: bool


class ImageList(Frame, frozen=True, tag="images"):
    """Comes before each `EnvironmentList` in which it has changed, and while an image is installed."""

    layers: tuple[str, ...]  #: the names of those that are unpacked here (model/software/images.py)
    percent: dict[str, int]  #: how far each installation is, by its key


class PinnedImage(Frame, frozen=True, tag="pinned_image"):
    """Answers AskImage."""

    request: int
    image: Image | None
    problem: str = ""
    is_throttled: bool = False  #: the registry is reachable, but limits the requests
    needs_pull: bool = False  #: only `may_pull` has stood in the way


# ---------------------------------------------------------------- leader → agent


class Welcome(Frame, frozen=True, tag="welcome"):
    """The leader accepted the agent. Said again on the same connection when something in it has changed."""

    term: int
    leader: str
    lease_s: float
    heartbeat_s: float
    masters: tuple[str, ...]  #: base URLs of all masters
    slots: int = 0  #: what the cluster says that the host has; 0 = what the agent says
    retired_1: bool = False
    owner_policy: OwnerPolicy = OwnerPolicy()  #: when the machine may work
    owner_known: OwnerReport | None = None  #: what the cluster knows of its owner
    pause: HostPause | None = None  #: asked for through the masters
    retired_2: int = 0
    survival: SurvivalRule | None = None  #: None = no attempt may outlive the lease, or its agent
    is_restored: bool = False  #: the host spares its whole cache until it gets the order `Spare`


class MastersChanged(Frame, frozen=True, tag="masters"):
    """The masters have changed since the `Welcome`. It has the base URLs of all of them."""

    masters: tuple[str, ...]


class Refused(Frame, frozen=True, tag="refused"):
    """The connection ends. `stop`: kill everything; `restart_incarnation`: then come back as a new incarnation."""

    reason: str
    stop: bool = False
    restart_incarnation: bool = False


#: Every new cluster says this for a moment, so it is no cause for a warning.
NOT_RECORDED_YET = Refused("the hosts of the cluster file are not recorded yet")


class HeartbeatAnswer(Frame, frozen=True, tag="beat_answer"):
    sequence: int
    sent_s: float
    term: int


class LeasesGranted(Frame, frozen=True, tag="leases"):
    """Answers AskLeases with what is committed."""

    leases: tuple[tuple[AttemptRef, float], ...]


class Assignment(Struct, frozen=True, array_like=True, gc=False):
    """One attempt to run; its job's spec came in this or an earlier frame of the same connection."""

    job: int
    task: int
    attempt: int
    fence: int
    argument: bytes | None = None  #: inline argument
    argument_blob: str = ""  #: or: digest of a blob that is the argument alone…
    argument_item: int = -1  #: …or, when ≥ 0, the packed items blob in which it is item n
    gpus: tuple[int, ...] = ()  #: those that it has
    gang: tuple[str, ...] = ()  #: hosts of its gang, in order of rank; empty = it is in none
    alternative: int = 0  #: as which of its job's alternatives it runs; 0 = as the job says first
    #: digests of the bundles that it imports from, in this order (model/data/attachments.py)
    user_code: tuple[str, ...] = ()
    attached: tuple[str, ...] = ()  #: digests of the blobs with its large data
    checkpoint: str = ""  #: digest of the checkpoint that it resumes from; empty = none
    source_results: bytes = b""  #: the results of its sources, for the worker (shipping/source_results.py)
    cards: tuple[Card, ...] = ()  #: what `gpus` stand for; empty = the host has only a number of GPUs
    gpu_parts: int = 0  #: its hundredths of that GPU, if it asked by memory
    roster: Roster | None = None  #: of a job over several hosts; the agent adds it when the members have met
    worker: AttemptRef | None = None  #: the kept worker that is to run it
    #: the files of other jobs that may differ between tasks and attempts; the template has the others
    job_outputs: tuple[JobOutput, ...] = ()
    returned_attempts: int = 0  #: how many earlier attempts are known to have been given back unstarted
    checkpoint_ranks: tuple[RankFiles, ...] = ()  #: the other archives of that version; `checkpoint` is rank 0's
    checkpoint_origin: str = ""  #: how that version came about
    checkpoint_values: LastValues = ()  #: what the task had reported last then, and the extremes of all its attempts
    has_planned_version: bool = False  #: an earlier attempt has committed, or that version is of an interval
    stamps: bytes = b""  #: those of its `read_paths` that its key was made of (model/submission/reads.py)

    def held_parts(self, spec: JobSpec) -> int:
        """Returns the hundredths that an attempt with GPUs has of each of them."""
        return self.gpu_parts or parts_of(spec.gpus) % WHOLE or WHOLE


class JobOutput(Struct, frozen=True, array_like=True, gc=False):
    """Files of one job that are inputs of another."""

    job: int
    digest: str = ""  #: of their archive
    directory: str = ""  #: where they are unpacked
    problem: str = ""  #: instead of these: why the files cannot be had, so that the tasks which need them fail
    at_top: bool = False  #: `directory` is relative to the scratch directory, not to where in it the task starts
    left_on: str = ""  #: instead of a digest: the host on which the job has left the files without naming them
    is_optional: bool = False  #: they are only empty directories and caches, without which the task runs too
    part: Part | None = None
    task: int | None = None  #: the only task whose files are taken; None = those of all tasks
    unused: bool = False  #: keeps the place of a field of 0.6
    #: With `left_on`: a hash of the attempts that have left the files, which a retry of that job replaces.
    attempts_hash: str = ""
    #: Below each of `task_directories`, these paths replace the project's directories, even if no archive has them.
    #: Only the first entry of a dependency has the two, since their product would be too large to send.
    replaces: tuple[str, ...] = ()
    task_directories: tuple[str, ...] = ()
    #: This is the only entry, and stands for a list for which the agent asks the leader. `job` takes the files.
    is_asked_for: bool = False

    @property
    def source(self) -> str:
        """What follows `job:` in the option that asks for these files."""
        return str(self.job) if self.task is None else f"{self.job}.{self.task}"


class JobTemplate(Struct, frozen=True, array_like=True, gc=False):
    """What all tasks of a job share."""

    job: int
    spec: JobSpec
    code_index: int
    tree_digest: str
    proven_user: str = ""  #: `spec.user` if a personal token has authenticated it; empty = that name is unauthenticated
    token: str = ""  #: with which its tasks may submit
    job_outputs: tuple[JobOutput, ...] = ()
    revision: int = 0  #: a template of a higher revision replaces the one that the agent has
    earlier_requests: tuple[Alternative, ...] = ()  #: see model/submission/job_changes.py


class Assign(Frame, frozen=True, tag="assign"):
    """Run these (each at most once: an attempt that is known already is ignored)."""

    order: int
    term: int
    jobs: tuple[JobTemplate, ...]
    tasks: tuple[Assignment, ...]


class Kill(Frame, frozen=True, tag="kill"):
    """End these attempts: SIGTERM, the job's grace time, SIGKILL to the tree; waiting ones never start.
    `outcome` is what the agent is to report (`cancelled`, `pruned`, `moved`, or `returned` to take back what has not
    started)."""

    order: int
    term: int
    tasks: tuple[AttemptRef, ...]
    outcome: str
    reason: str
    warn: bool = False  #: what they save is of use, so those that want a warning get it first


class CheckpointAnswer(Frame, frozen=True, tag="checkpoint_answer"):
    """A majority has the commit on disk, unless there is a `problem`."""

    attempt: AttemptRef
    taken_ns: int
    problem: str = ""
    upload_again: bool = False  #: the masters have deleted the archive meanwhile, since nothing referred to it


class RendezvousStep(Frame, frozen=True, tag="rendezvous_step"):
    """Answers the offers of all members."""

    attempt: AttemptRef
    fence: int
    step: Step


class AskMember(Frame, frozen=True, tag="ask_member"):
    """Asks for the state of one member of a job over several hosts."""

    request: int
    attempt: AttemptRef


class GangIdle(Frame, frozen=True, tag="gang_idle"):
    """Answers a sample that has `idle_s`: all members of the attempt's gang have been idle for at least so long."""

    attempt: AttemptRef
    idle_s: float


class SendSignal(Frame, frozen=True, tag="signal"):
    """Send a signal, such as `USR1`, to those of these attempts that run."""

    tasks: tuple[AttemptRef, ...]
    signal: str


class GiveWay(Frame, frozen=True, tag="give_way"):
    """End these pilots once they run no call, so that the order of the queue decides who gets their slots."""

    pilots: tuple[AttemptRef, ...]


class EndWorkers(Frame, frozen=True, tag="end_workers"):
    """End these kept workers, which will never get a call again."""

    workers: tuple[AttemptRef, ...]


class Forget(Frame, frozen=True, tag="forget"):
    """Attempts that the cluster no longer counts as this host's: kill them if they live, report nothing."""

    order: int
    term: int
    tasks: tuple[AttemptRef, ...]


class Suspended(Frame, frozen=True, tag="suspended"):
    """The suspended jobs among those that have attempts on this host: their tasks are stopped, and no further one
    starts. Sent first on a connection."""

    order: int
    term: int
    jobs: tuple[int, ...]


class Waiting(Frame, frozen=True, tag="waiting"):
    """All attempts on this host that wait for tasks that they have submitted: others may run in their slots. It holds
    for this connection."""

    order: int
    term: int
    tasks: tuple[AttemptRef, ...]


class ReportsCommitted(Frame, frozen=True, tag="committed"):
    """The reports of these attempts are committed, or were stale, so the agent may stop resending them."""

    tasks: tuple[AttemptRef, ...]


class CodeLog(Frame, frozen=True, tag="code_log"):
    """Entries after what the host has acknowledged, in order; archives are fetched as blobs (`GET /v1/blobs/DIGEST`).
    Those that the agent has already are acknowledged again."""

    order: int
    term: int
    entries: tuple[CodeEntry, ...]
    again: bool = False  #: try at once what failed, a command too


class AskProcesses(Frame, frozen=True, tag="ask_processes"):
    request: int
    job: int | None = None


class AskLoadHistory(Frame, frozen=True, tag="ask_load_history"):
    """The load of the last `last_s` seconds."""

    request: int
    last_s: float


class AskInstalled(Frame, frozen=True, tag="ask_installed"):
    """Which of these top-level modules, in lower case, the host has without the code log."""

    request: int
    modules: tuple[str, ...]


class AskDirectory(Frame, frozen=True, tag="ask_directory"):
    """Whether tasks in the sandbox of `user`, or in none, find the directory that a client saw."""

    request: int
    directory: SubmitDirectory
    user: str


class AskStamps(Frame, frozen=True, tag="ask_stamps"):
    """The stamps of these distinct paths, as tasks in the sandbox of `user`, or in none, find them."""

    request: int
    paths: tuple[ReadPath, ...]
    user: str


#: The request number for a frame whose answer nobody awaits. Real numbers begin with 1.
UNAWAITED = 0


class EndPrivateWorkers(Frame, frozen=True, tag="end_private_workers"):
    """Has the user's workers of this `worker_owner` exit. Busy ones exit later if this is UNAWAITED, or else stay."""

    request: int
    user: str
    name: str
    kill_late: bool = True  #: otherwise the answer only names those that exceed their grace time


class AskCurves(Frame, frozen=True, tag="ask_curves"):
    """What these attempts have reported and used over time."""

    request: int
    attempts: tuple[AttemptRef, ...]
    name: str = ""  #: of the one curve that is wanted; empty for the main curves


class AskRankFiles(Frame, frozen=True, tag="ask_rank_files"):
    """Rank 0 makes a version, and needs the files of this other rank. Sent again until it is answered."""

    request: int
    attempt: AttemptRef
    checkpoint: Checkpoint  #: that of rank 0


class AskOutput(Frame, frozen=True, tag="ask_output"):
    request: int
    job: int
    task: int
    attempt: int
    stream: str  #: stdout, stderr, both, or one of model/data/working_directory.py
    offset: int
    limit_bytes: int
    #: text, whether its case counts, and most lines to find
    search: tuple[bytes, bool, int] | None = None
    count_lines: bool = False


class InstallEnvironment(Frame, frozen=True, tag="install"):
    """Install the environment of a project, unless it is there or on its way."""

    key: str
    brought: str  #: digest of a tree with package files from the client; empty = none
    of_other_host: str  #: digest from `PackageFiles`; empty = this host is the first of its platform


class EnvironmentsWanted(Frame, frozen=True, tag="environments_wanted"):
    """Jobs still wait with these environments: keep them, or go on installing them."""

    keys: tuple[str, ...]


class AskPackageFiles(Frame, frozen=True, tag="ask_package_files"):
    """Put the files that an environment was made of into the store, for other hosts."""

    request: int
    key: str


class AskReach(Frame, frozen=True, tag="ask_reach"):
    """Which of these URLs the host can download, and whether it has this version of Python."""

    request: int
    urls: tuple[str, ...]
    python: str
    for_sandbox: bool = False  #: an installation in a sandbox gets no proxy that has a login


class InstallImage(Frame, frozen=True, tag="install_image"):
    """Install an environment that is a container image, unless it is there or on its way."""

    key: str
    image: Image
    of_other_hosts: dict[str, str]  #: digests from `PackageFiles`, by the names of their layers


class AskLayer(Frame, frozen=True, tag="ask_layer"):
    """Put the archive of a layer into the store, for other hosts. The answer is `PackageFiles`."""

    request: int
    name: str


class AskImage(Frame, frozen=True, tag="ask_image"):
    """Look up an image for these machines in its registry, without a login."""

    request: int
    reference: str
    machines: tuple[str, ...]
    may_pull: bool = True  #: whether manifests that the host has not cached may be downloaded


class OpenExec(Frame, frozen=True, tag="visit_open"):
    """Run this inside a running attempt (no words: a shell), with a terminal or without; see `exec_sessions.py`."""

    unused: int  #: always 0; the tasks of a 0.7 agent can be entered only if the other fields keep their places
    job: int
    task: int
    attempt: int
    argv: tuple[str, ...]
    tty: bool = False
    rows: int = 24
    columns: int = 80
    terminal: str = ""  #: the user's TERM


class OpenTerminal(OpenExec, frozen=True, tag="terminal_open"):
    """An exec session, without words, that shows the attempt's own terminal."""


class OpenTunnel(Frame, frozen=True, tag="tunnel_open"):
    """Connect the channels of a stream to the ports of a running attempt."""

    job: int
    task: int
    attempt: int
    guest: str = ""  #: the name of a user who may reach only the ports that the job shares


class OpenRelay(Frame, frozen=True, tag="relay_open"):
    """Connect the channels of a stream to the agent's own port, for a program that is admitted there."""

    users: tuple[str, ...]  #: those in whose names the caller submits, as in `AdmitProgram`
    program: str
    for_values: bool  #: These have a second stream, so that messages do not queue behind them.


class ConnectStream(Frame, frozen=True, tag="stream_connect"):
    """The user of the stream that `job` and `key` name has connected: connect too, with this ticket."""

    ticket: str
    job: int
    key: str  #: one that no other user can name
    patience_s: int  #: how long to wait for the next connection after this one
    opens: OpenExec | OpenTerminal | OpenTunnel | OpenRelay | None = None  #: what a new stream carries


class StreamClosed(Frame, frozen=True, tag="stream_closed"):
    """The user's connection with this ticket is over: a direct one, or one whose token has ended."""

    ticket: str
    job: int
    key: str
    is_revoked: bool


#: The agent's answers to the leader's questions, which a `request` number matches to them.
Answer = (
    Processes
    | MemberState
    | CurvesAnswer
    | RankFilesAnswer
    | PackageFiles
    | Reach
    | PinnedImage
    | LoadHistoryAnswer
    | Installed
    | DirectoryAnswer
    | StampsAnswer
    | Output
    | PrivateWorkersEnded
)
Question = (
    AskRankFiles
    | AskProcesses
    | AskCurves
    | AskLoadHistory
    | AskInstalled
    | AskDirectory
    | AskStamps
    | AskOutput
    | EndPrivateWorkers
)
ToEnvironments = (
    InstallEnvironment | EnvironmentsWanted | AskPackageFiles | AskReach | InstallImage | AskLayer | AskImage
)
ToStream = ConnectStream | StreamClosed
FromAgent = (
    Hello
    | Heartbeat
    | Started
    | AskLeases
    | WorkersEnded
    | Reports
    | CodeAcknowledged
    | CodeProblem
    | CheckpointStored
    | RendezvousOffer
    | OwnerReport
    | Samples
    | CardList
    | EnvironmentList
    | ImageList
    | InstallationFailed
    | Answer
)
ToAgent = (
    RendezvousStep | AskMember | GangIdle |
    EndWorkers | GiveWay |
    ToStream | ToEnvironments |
    Welcome | MastersChanged | Refused | HeartbeatAnswer | Assign | Kill | Forget | Suspended | ReportsCommitted |
    CodeLog | Waiting | CheckpointAnswer | SendSignal | LeasesGranted | Question )  # fmt: skip

_encoder = msgspec.msgpack.Encoder()
_from_agent: msgspec.msgpack.Decoder[FromAgent] = msgspec.msgpack.Decoder(FromAgent)
_to_agent: msgspec.msgpack.Decoder[ToAgent] = msgspec.msgpack.Decoder(ToAgent)


def encode(frame: FromAgent | ToAgent) -> bytes:
    return _encoder.encode(frame)


def decode_from_agent(data: bytes) -> FromAgent:
    """Decodes a frame that an agent has sent.

    Errors: msgspec.ValidationError, msgspec.DecodeError; never another, whatever the bytes are.
    """
    try:
        return _from_agent.decode(data)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from error


def decode_to_agent(data: bytes) -> ToAgent:
    """Decodes a frame that the leader has sent. Errors: msgspec.ValidationError, msgspec.DecodeError."""
    return _to_agent.decode(data)
