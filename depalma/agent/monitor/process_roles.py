"""Says what part each process of a task plays when the task gets a signal. Standard library only.

The program that saves is seldom the task's main process. In `sh -c 'uv run train.py | tee log'` it stands below a
script and a launcher, and beside a reader of its output.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Iterable, Iterator

from depalma.agent.monitor import process_tree

_SHELLS = frozenset(["sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "ksh93", "mksh", "tcsh", "zsh"])
#: Programs that start another one and end when that one has ended. Given a signal, they would pass it on, so that it
#: arrives twice, or cut the grace time short: torchrun kills its workers after 30 s. The kernel cannot tell them from
#: a training that has child processes, so they are known by name. docs/checkpoints.md has the same list.
_LAUNCHERS = frozenset(
    [
        "uv", "pixi", "pdm", "conda", "mamba", "micromamba", "time", "timeout", "flock", "srun",
        "torchrun", "torch.distributed.run", "torch.distributed.launch", "accelerate",
    ]
)  # fmt: skip
#: The name that PyTorch gives the workers of a DataLoader. If one of them dies, an exception is raised in the training
#: wherever that is, even in the middle of a save.
_DATA_WORKER = "pt_data_worker"
_STDIN, _STDOUT, _STDERR = 0, 1, 2


class Role(enum.Enum):
    """The part of a process. Without a saver, all processes of a task have the role OTHER."""

    SAVER = enum.auto()  #: It handles the signal, so it may save when the signal arrives.
    SCRIPT = enum.auto()  #: It is a shell above a saver.
    LAUNCHER = enum.auto()  #: It is one of `_LAUNCHERS` above a saver.
    READER = enum.auto()  #: It reads the output of a saver, whose next `print` would fail without it.
    DATA_WORKER = enum.auto()  #: It loads data for a saver.
    OTHER = enum.auto()


class TaskProcess:
    """A process of a task, as it was just before the signal `number` was sent."""

    def __init__(self, pid: int, stat: process_tree.ProcessStat, number: int) -> None:
        self.pid = pid
        self.stat = stat
        self.name = "".join(filter(str.isprintable, process_tree.name(pid)))
        self.handles_signal = process_tree.handles(pid, number)
        self.is_shell = os.path.basename(_link(pid, "exe")) in _SHELLS  # `name` may be that of its script
        self.parent: TaskProcess | None = None
        self.role = Role.OTHER

    def ancestors(self) -> Iterator[TaskProcess]:
        """Yields the processes above this one, its parent first."""
        above = self.parent
        while above is not None:
            yield above
            above = above.parent

    def is_alive(self) -> bool:
        """Returns whether the process can still do anything."""
        now = process_tree.stat(self.pid)
        return now is not None and now.start == self.stat.start and not process_tree.is_stuck(self.pid)


def survey(pids: Iterable[int], number: int) -> list[TaskProcess]:
    """Returns the living processes of a task with their roles. `pids` has parents before their children."""
    by_pid: dict[int, TaskProcess] = {}
    for pid in pids:
        stat = process_tree.stat(pid)
        if stat is not None and not process_tree.is_stuck(pid):
            process = by_pid[pid] = TaskProcess(pid, stat, number)
            process.parent = by_pid.get(stat.ppid)
    processes = list(by_pid.values())
    _mark_savers_and_wrappers(processes)
    _mark_readers(processes)
    for process in processes:
        if process.name == _DATA_WORKER and any(above.role is Role.SAVER for above in process.ancestors()):
            process.role = Role.DATA_WORKER
    return processes


def _mark_savers_and_wrappers(processes: list[TaskProcess]) -> None:
    above_saver: set[TaskProcess] = set()
    for process in reversed(processes):
        if process in above_saver and process.is_shell:
            process.role = Role.SCRIPT
        elif process in above_saver and _is_launcher(process):
            process.role = Role.LAUNCHER
        elif process.handles_signal and process.name != _DATA_WORKER and not _is_launcher(process):
            process.role = Role.SAVER
            above_saver.update(process.ancestors())


def _mark_readers(processes: list[TaskProcess]) -> None:
    by_input: dict[str, list[TaskProcess]] = {}
    for process in processes:
        if process.role is Role.OTHER and (source := _link(process.pid, f"fd/{_STDIN}")).startswith("pipe:"):
            by_input.setdefault(source, []).append(process)
    writers = [process for process in processes if process.role in (Role.SAVER, Role.LAUNCHER)]
    while writers and by_input:
        writer = writers.pop()
        for fd in (_STDOUT, _STDERR):
            for reader in by_input.pop(_link(writer.pid, f"fd/{fd}"), ()):
                reader.role = Role.READER
                writers.append(reader)  # The pipeline may go on.


def _is_launcher(process: TaskProcess) -> bool:
    if process.name in _LAUNCHERS:
        return True
    # Reading the command line of a process that waits for a file server might hang.
    if process.stat.state == "D" or not os.path.basename(_link(process.pid, "exe")).startswith("python"):
        return False
    arguments = os.fsdecode(process_tree.read(f"/proc/{process.pid}/cmdline")).split("\0")[1:]
    names = (os.path.basename(word) for word in arguments if not word.startswith("-"))
    return next((name for name in names if name != "steps.pyz"), "") in _LAUNCHERS  # Our srun is `steps.pyz srun`.


def _link(pid: int, name: str) -> str:
    try:
        return os.readlink(f"/proc/{pid}/{name}").removesuffix(" (deleted)")
    except OSError:
        return ""
