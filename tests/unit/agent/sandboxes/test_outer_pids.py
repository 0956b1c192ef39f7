"""The agent's view of the processes that a sandbox's monitor lists."""

import os
import subprocess

from depalma.agent.monitor import process_tree
from depalma.agent.sandboxes.monitor_router import OuterPids


def test_no_leftover_is_taken_for_a_main_process_that_is_gone():
    """`--checkpoint-every` would commit the files of a command that has failed."""
    with subprocess.Popen(["false"]) as main, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as leftover:
        main.wait()
        outer = OuterPids(os.getpid())
        first, *others = outer.of_tree([main.pid, leftover.pid])
        assert process_tree.has_ended(first)
        assert others == [leftover.pid]
        assert outer.of_tree([leftover.pid, main.pid, os.getppid()]) == [leftover.pid]
        assert not process_tree.has_ended(leftover.pid)


def test_a_process_that_proc_hides_is_not_taken_for_gone(monkeypatch):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as sudo:
        read = process_tree.read
        monkeypatch.setattr(process_tree, "read", lambda path: b"" if f"/{sudo.pid}/" in path else read(path))
        assert OuterPids(os.getpid()).of_tree([1]) == []
        assert not process_tree.has_ended(sudo.pid)
