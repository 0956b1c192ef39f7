"""The messages between an agent and its monitor. Standard library only.

A message is a tuple of its name and its arguments. The handlers are in `Monitor` (processes.py), and in the other
direction in `Agent._from_monitor`. Messages cross the socket as `marshal` data, which takes plain tuples only: the
values below are unpacked into it, `("spawn", *SpawnRequest(...))`, and made again from it.
"""

from __future__ import annotations

from typing import Any, NamedTuple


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
    stdin: bytes | str = b""  #: what it reads, or the file that it reads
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
    #: See `SaveWatch.deciding_exits`. A monitor of 0.4 says here only whether it has killed a process that was saving.
    deciding_exits: tuple[tuple[str, int], ...] | bool = ()


#: In place of a path: the terminal comes with the message, as the three standard streams.
SENT_TERMINAL = "sent"
#: Codes of ends that are none of the process's own: it was not let into the task, or the task has ended.
EXEC_REFUSED, EXEC_TASK_ENDED = "visit_refused", "visit_task_over"
#: It was killed while it hung in the kernel; the error says where. agent/core adds that to the task's own error.
STUCK = "stuck"
#: It was killed, or not started, because its lease was over. That is no failure of the task.
LEASE_OVER = "lease_over"
#: The target of the warning of a task with a checkpoint, as in `savers:USR1`. The signal goes where it would without a
#: target, also under a monitor of 0.4, and the task lasts until those that handle the signal have ended.
SAVERS = "savers"
