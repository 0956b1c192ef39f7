"""What the kernel shows of the processes of a task. Standard library only."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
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
