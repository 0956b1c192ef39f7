"""What the kernel shows of the processes of a task. Standard library only."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import takewhile

from depalma.agent.monitor import process_tree

_SHELLS = frozenset(["sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "ksh93", "mksh", "tcsh", "zsh"])
#: Programs that start another one and end when that one has ended. Given a signal, they would pass it on, so that it
#: arrives twice, or cut the time to save short: torchrun kills its workers after 30 s. The kernel cannot tell them from
#: a training that has child processes, so they are known by name.
_LAUNCHERS = frozenset(
    [
        "uv", "pixi", "pdm", "conda", "mamba", "micromamba", "time", "timeout", "flock", "srun",
        "torchrun", "torch.distributed.run", "torch.distributed.launch", "accelerate", "tini", "dumb-init",
        "deepspeed", "deepspeed.launcher.launch", "fabric",
        "pt_data_worker",  # no launcher, but its handler for SIGTERM only makes it die quietly
    ]
)  # fmt: skip
#: A filter gets so long for the rest of its input. A program that ignores the end of its input costs this time.
_FINISH_S = 5.0
#: One that still computes gets so long. A compressor with many threads holds hundreds of megabytes at that point.
_COMPUTING_S = 60.0
#: A filter gets so long to start, or to catch up with a pipe that a helper in the background keeps open. So does a
#: writer of the task's files, which may be handling the `kill $!` of its script.
_CATCH_UP_S = 1.0
#: The states of a process that computes, or waits for a disk.
_BUSY = ("R", "D")


class TaskProcess:
    """A process of a task, as it was at one moment."""

    def __init__(self, pid: int, stat: process_tree.ProcessStat, parent: TaskProcess | None) -> None:
        self.pid = pid
        self.stat = stat
        self.parent = parent
        self.name = "".join(filter(str.isprintable, process_tree.name(pid)))
        self._executable = _executable(pid, stat)
        #: It runs commands one after the other, as `xargs` does too. `name` may be that of its script.
        self.is_shell = self._executable in _SHELLS or self._executable == "xargs"

    def send(self, number: int) -> None:
        """Signals the process, unless it is gone or its id has been reused."""
        process_tree.send_same(self.pid, self.stat.start, number)

    def is_alive(self) -> bool:
        """Returns whether the process can still do anything."""
        now = process_tree.stat(self.pid)
        return now is not None and now.start == self.stat.start and not process_tree.is_stuck(self.pid)

    def ancestors(self) -> Iterator[TaskProcess]:
        """Yields the processes above this one, its parent first."""
        above = self.parent
        while above is not None:
            yield above
            above = above.parent

    def is_launcher(self) -> bool:
        """Returns whether it is one of the known programs that only start another one."""
        return self.name in _LAUNCHERS or self.python_program() in _LAUNCHERS

    def python_program(self) -> str:
        """Returns the name of the script or module that it runs; empty if it is no Python, or has neither."""
        # In an image, Depalma's own tools run as `LOADER --library-path DIRECTORIES PYTHON …` (agent/images/tools.py).
        is_loader = self._executable.startswith(("ld-", "ld.so", "ld64."))
        if not (is_loader or self._executable.startswith("python")):
            return ""
        words = _command_line(self.pid, self.stat)
        arguments = takewhile(lambda word: word != "-c", words[4:] if is_loader else words[1:])
        names = (os.path.basename(word) for word in arguments if not word.startswith("-"))
        return next((name for name in names if name != "steps.pyz"), "")  # Our srun is `steps.pyz srun`.


def look_at(pids: Iterable[int]) -> list[TaskProcess]:
    """Returns the living ones among the processes of a task. `pids` has parents before their children."""
    by_pid: dict[int, TaskProcess] = {}
    for pid in pids:
        stat = process_tree.stat(pid)
        if stat is not None and not process_tree.is_stuck(pid):
            by_pid[pid] = TaskProcess(pid, stat, by_pid.get(stat.ppid))
    return list(by_pid.values())


def _command_line(pid: int, stat: process_tree.ProcessStat) -> list[str]:
    """Returns the words of a process; one empty word while it waits for a file server, since reading might hang."""
    return [""] if stat.state == "D" else os.fsdecode(process_tree.read(f"/proc/{pid}/cmdline")).split("\0")


def _executable(pid: int, stat: process_tree.ProcessStat) -> str:
    """Returns the name of the file that a process runs, without an ending as in `zsh-5.9` or `bash-static`."""
    # Of another account's process, only the command line can be read.
    path = process_tree.link(pid, "exe") or _command_line(pid, stat)[0]
    return re.sub(r"-(static|[0-9.]+)$", "", os.path.basename(path))


def filters_are_finishing(orphans: Collection[int], waited_s: float, write_files: Callable[[], object]) -> bool:
    """Returns whether to wait any longer for the orphans of a command, which ended `waited_s` ago.

    `write_files` tells whether they are writing files of the task, which may be its outputs.

    No shell waits for the `tee` of `exec > >(tee log)`. Killed with its script, it would lose the last lines.
    """
    if waited_s >= _FINISH_S:
        return waited_s < _COMPUTING_S and any(_reads_pipe(pid) and process_tree.is_busy(pid) for pid in orphans)
    # In this order of looks, a process that starts or ends meanwhile hides no filter.
    may_be_starting = any(one.is_shell and one.stat.state in _BUSY for one in look_at(orphans))
    sources = {pid: process_tree.link(pid, "fd/0") for pid in orphans}
    inputs = {source for source in sources.values() if source.startswith("pipe:")}
    outputs = {process_tree.link(pid, entry) for pid in orphans for entry in ("fd/1", "fd/2")}
    has_input_ended = bool(inputs - outputs)
    # Filters such as `tac` close their input before they write the last of their output.
    without_input = look_at(pid for pid, source in sources.items() if not source)
    may_be_ending = any(one.stat.state in _BUSY for one in without_input)
    is_catching_up = waited_s < _CATCH_UP_S and (
        may_be_starting or bool(inputs or without_input) or bool(write_files())
    )
    return has_input_ended or may_be_ending or is_catching_up


def _reads_pipe(pid: int) -> bool:
    return process_tree.link(pid, "fd/0").startswith("pipe:")
