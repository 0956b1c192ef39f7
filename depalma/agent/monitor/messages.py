"""The messages between an agent and its monitor. Standard library only.

On the wire a message is a plain tuple of its name and its fields, as `marshal` data. After an upgrade or a rollback an
agent talks to a monitor of another release, so names and fields must stay as they are (see `takeover.VERSION`).
"""
# ruff: noqa: UP014  # The small messages read best as a table.

from __future__ import annotations

from typing import Any, NamedTuple

from depalma.agent.monitor.deadlines import Deadlines


class SpawnRequest(NamedTuple):
    """A process to start: a command, a worker, a fork server, or a program beside the tasks."""

    key: int  #: the name by which agent and monitor know it
    argv: list[bytes]
    environment: int  #: number of an environment that the monitor was told before
    variables: dict[bytes, bytes]  #: set besides
    cwd: str  #: empty = its scratch directory
    outputs: tuple[str, str]  #: files for standard output and error; `>` before one: written directly, not spooled
    slot: int = -1  #: commands of one slot run one after the other; negative: it has no slot
    limits: tuple[Any, ...] = ()  #: `TaskLimits`, if it has any
    inputs: str = ""  #: a directory that becomes its scratch directory
    keep_scratch: str = ""  #: where its scratch directory goes at the end; empty = to the trash
    stdin: bytes | str | None = b""  #: what it reads, or the file that it reads; None = it fails if it reads
    has_descriptor: bool = False  #: a descriptor comes with the message, and becomes number 3 of the process
    user: str = ""  #: in whose sandbox it runs; empty = in none
    refusal: str = ""  #: it is not started, and ends with these words
    report_file: str = ""  #: where the lines go that it writes to descriptor 3; empty = it has no such descriptor


class ExecRequest(NamedTuple):
    """A process to start inside a running task. Without a terminal, its standard streams come with the message."""

    key: int
    task: int  #: the key of the task
    argv: list[bytes]
    environment: int
    variables: dict[bytes, bytes]
    cwd: str
    terminal: str  #: path of its terminal, or `SENT_TERMINAL`; empty = none
    isolated: bool  #: the task is a process below its worker, which alone knows the limits


class ProcessExit(NamedTuple):
    """How a process ended, or why it was not started."""

    key: int
    status: int  #: wait status
    started_at: float  #: seconds since the epoch
    ended_at: float
    error: str = ""
    error_code: str = ""  #: one of model.ERROR_CODES, or one of the codes below
    wrote: bool = False  #: there is output of it
    usage: tuple[float, int] | None = None  #: processor seconds, and the most bytes that a process had (0 = few)
    left_files: bool = False  #: its scratch directory went to `keep_scratch`
    in_submit_dir: bool = False
    left_running: tuple[str, ...] = ()  #: names of the processes that were killed because it had ended
    was_terminated: bool = False  #: it was sent a signal that no program of it was meant to survive
    warning: str = ""  #: for its user
    has_skipped_command: bool = False  #: its image's entry point has run, and has ended without running the command
    loss: str = ""  #: why it must not succeed, whatever its status: it has written files where they are not kept
    cut_files: tuple[str, ...] = ()  #: files of its scratch directory that the killed processes had open for writing


#: Makes a worker that a fork server has started known under a key. `start` tells it from a later process with its id.
Adopt = NamedTuple("Adopt", [("key", int), ("pid", int), ("start", int)])
Kill = NamedTuple("Kill", [("key", int), ("grace_s", float)])
#: Like `Kill`, but the SIGTERM is a warning, which only those get who handle it.
WarnAndKill = NamedTuple("WarnAndKill", [("key", int), ("grace_s", float)])
SignalSession = NamedTuple("SignalSession", [("key", int), ("number", int)])
SignalTask = NamedTuple("SignalTask", [("key", int), ("name", str)])
#: Lets a task that is about to be evicted run, even while it is suspended.
LetSave = NamedTuple("LetSave", [("key", int), ("unused", None)])
#: A worker has answered, so the CPU time of its next call is counted from now.
CallEnded = NamedTuple("CallEnded", [("key", int)])
PrintWarning = NamedTuple("PrintWarning", [("key", int), ("text", str)])
#: Lets a command outlive its agent, until `Release`. The notes are for the next agent, and begin with the attempt.
LetOutlive = NamedTuple("LetOutlive", [("key", int), ("notes", tuple[Any, ...])])
Release = NamedTuple("Release", [("attempt", tuple[int, int, int])])
#: Without a key, these two are about all processes.
Suspend = NamedTuple("Suspend", [("key", int | None), ("reason", str)])
Resume = NamedTuple("Resume", [("key", int | None), ("reason", str)])
Lower = NamedTuple("Lower", [("lowered", bool)])
#: Defines an environment for later requests, or without variables forgets it.
Environment = NamedTuple("Environment", [("number", int), ("variables", dict[bytes, bytes] | None)])
#: Adds to what the monitor needs when its agent is gone (`death_notice.py`).
Identity = NamedTuple("Identity", [("facts", dict[str, Any])])
#: Comes with the file in which the agent's watchdog looks for confirmations.
UseWatchdog = NamedTuple("UseWatchdog", [("output_limit_bytes", int)])
#: Comes with the channel to the monitor in a sandbox, or without a key with that to the monitor outside.
Link = NamedTuple("Link", [("key", int | None)])
Stop = NamedTuple("Stop", [("reason", str), ("grace_s", float)])

# Questions, each followed by its answer.
Recall = NamedTuple("Recall", [("executor", int), ("slot", int)])
Recalled = NamedTuple("Recalled", [("executor", int), ("keys", list[int])])
KillAll = NamedTuple("KillAll", [("number", int)])
AllDead = NamedTuple("AllDead", [("number", int)])
#: Number 0 asks only for a sign of life, and is answered ahead of all work.
Ping = NamedTuple("Ping", [("number", int)])
Pong = NamedTuple("Pong", [("number", int)])
ListProcesses = NamedTuple("ListProcesses", [("number", int)])
#: An exec session is listed after its task, under the key of that task.
ProcessList = NamedTuple("ProcessList", [("number", int), ("pids_by_key", list[tuple[int, list[int]]])])

# What a monitor says unasked. `SandboxLost` comes from the router of sandboxes.
Ready = NamedTuple("Ready", [("facts", dict[str, Any])])
Exits = NamedTuple("Exits", [("ends", list[ProcessExit])])
Expired = NamedTuple("Expired", [("late_s", float)])
#: The machine has become crowded, so the monitor has lowered its tasks. That holds until the agent says otherwise.
Crowded = NamedTuple("Crowded", [])
SandboxLost = NamedTuple("SandboxLost", [("reason", str)])

ToProcess = Kill | WarnAndKill | SignalSession | SignalTask | LetSave | PrintWarning | LetOutlive | CallEnded
Setting = Deadlines | Environment | Identity | UseWatchdog | Link | Lower
Question = Recall | KillAll | Ping | ListProcesses
ToMonitor = SpawnRequest | ExecRequest | Adopt | ToProcess | Suspend | Resume | Release | Stop | Setting | Question
FromMonitor = Recalled | AllDead | Pong | ProcessList | Ready | Exits | Expired | Crowded | SandboxLost

_TO_MONITOR: dict[str, type[ToMonitor]] = {
    "spawn": SpawnRequest, "exec": ExecRequest, "lease": Deadlines, "adopt": Adopt, "recall": Recall, "kill": Kill,
    "signal": SignalSession, "signal_task": SignalTask, "let_save": LetSave, "remark": PrintWarning,
    "keep": LetOutlive, "suspend": Suspend, "resume": Resume, "lower": Lower, "watchdog": UseWatchdog, "link": Link,
    "release": Release, "environment": Environment, "identity": Identity, "kill_all": KillAll, "ping": Ping,
    "stop": Stop, "trees": ListProcesses, "call_ended": CallEnded, "warn_and_kill": WarnAndKill,
}  # fmt: skip
_FROM_MONITOR: dict[str, type[FromMonitor]] = {
    "ready": Ready, "exits": Exits, "recalled": Recalled, "expired": Expired, "all_dead": AllDead, "pong": Pong,
    "trees": ProcessList, "crowded": Crowded,
}  # fmt: skip
_NAMES = {kind: name for name, kind in (*_TO_MONITOR.items(), *_FROM_MONITOR.items())}

#: In place of a path: the terminal comes with the message, as the three standard streams.
SENT_TERMINAL = "sent"
#: Codes of ends that are none of the process's own: it was not let into the task, or the task has ended.
EXEC_REFUSED, EXEC_TASK_ENDED = "visit_refused", "visit_task_over"
#: It was killed while it hung in the kernel; the error says where. agent/core adds that to the task's own error.
STUCK = "stuck"
#: It was killed, or not started, because its lease was over. That is no failure of the task.
LEASE_OVER = "lease_over"
#: The target that marks a signal as a warning, as in `savers:USR1`. The task lasts until those who got it have ended.
WARNING = "savers"


def encode(message: ToMonitor | FromMonitor) -> tuple[Any, ...]:
    """Turns a message into plain tuples, since `marshal` cannot write named ones."""
    fields = (list(map(tuple, message.ends)),) if isinstance(message, Exits) else message
    return _NAMES[type(message)], *fields


def decode_to_monitor(wire: tuple[Any, ...]) -> ToMonitor:
    """Turns a tuple from the agent into its message class."""
    return _TO_MONITOR[wire[0]](*wire[1:])


def decode_from_monitor(wire: tuple[Any, ...]) -> FromMonitor:
    """Turns a tuple from a monitor into its message class."""
    kind = _FROM_MONITOR[wire[0]]
    return Exits([ProcessExit(*fields) for fields in wire[1]]) if kind is Exits else kind(*wire[1:])
