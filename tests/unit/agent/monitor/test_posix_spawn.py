"""The cheap way to start a command, and when the monitor takes it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from depalma.agent.monitor import posix_spawn, process_tree
from depalma.agent.monitor.fork_exec import Program

START = """
import sys
from depalma.agent.monitor import task_priorities
from depalma.agent.monitor.messages import SpawnRequest
from depalma.agent.monitor.processes import Monitor
from depalma.agent.monitor.spawner import SpawnedProcess
monitor = Monitor(None, sys.argv[1], 1000, None)
monitor.priorities.lower()
for task_priorities.CROWD_PER_CORE in (10**6, 0):
    process = SpawnedProcess(1, 0, ("", ""))
    monitor.spawner.spawn(process, SpawnRequest(1, [b"/bin/true"], 0, {}, "", ("", ""), 0), -1, 0.0)
    process.reap()
    print("forked" if process.messages else "spawned", process.status)
"""


def test_a_command_costs_no_fork_of_the_monitor_but_in_a_crowd(tmp_path: Path) -> None:
    assert subprocess.check_output([sys.executable, "-c", START, tmp_path], text=True) == "spawned 0\nforked 0\n"


def test_a_command_has_its_own_session_and_nothing_else_of_the_monitor(monitor) -> None:
    monitor.lease()
    monitor.spawn(1, "sleep", "3100")
    monitor.listen(monitor.sleeping, "task")
    (task,) = monitor.below()
    status = dict(line.split(b":\t", 1) for line in process_tree.read(f"/proc/{task.pid}/status").splitlines())
    assert os.getsid(task.pid) == task.pid
    assert int(status[b"SigBlk"], 16) == int(status[b"SigIgn"], 16) == 0
    monitor.listen(lambda: task.num_fds() == 3, "end of its loader's work")


@pytest.mark.parametrize(
    ("word", "variables"),
    [(b"a\0b", {}), (b"", {b"A": b"a\0b"}), (b"", {b"A\0": b""}), (b"", {b"A=B": b"c"}), (b"", {b"": b"c"})],
)
def test_what_would_arrive_changed_is_refused(word: bytes, variables: dict[bytes, bytes]) -> None:
    with pytest.raises(ValueError, match=r"null byte|variable name"):
        posix_spawn.start(Program(b"/bin/true", [b"true", word], variables, []), "")
