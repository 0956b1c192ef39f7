"""A script that wakes up just before it is paused does not stay stopped."""

import os
import signal
import subprocess

import pytest

from chaos.waiting import wait_until
from depalma.agent.monitor import process_roles, process_tree
from depalma.agent.monitor.script_pauses import ScriptPauses


def test_a_script_that_reaps_a_child_on_the_way_to_its_pause_goes_on(monkeypatch):
    read = process_tree.read
    line = "sleep 600 & cat; read -r line"
    with subprocess.Popen(["bash", "-c", line], stdin=subprocess.PIPE, start_new_session=True) as shell:

        def children():
            return {process_tree.name(pid): pid for pid in process_tree.children(shell.pid)}

        def wake_after_the_look(path):
            if not path.endswith("/wchan"):
                return read(path)
            os.kill(children()["cat"], signal.SIGTERM)
            wait_until(lambda: len(children()) == 1, what="cat is reaped", within_s=30)
            return b"do_wait"

        try:
            wait_until(lambda: children().keys() == {"sleep", "cat"}, what="both programs run", within_s=30)
            saver = children()["sleep"]
            found = {
                one.pid: one for one in process_roles.survey([shell.pid, saver], signal.SIGTERM, ends_scripts=True)
            }
            found[shell.pid].role = process_roles.Role.SCRIPT  # as it would be if `sleep` had a handler
            monkeypatch.setattr(process_tree, "tells_exits", lambda: False)
            monkeypatch.setattr(process_tree, "read", wake_after_the_look)
            pauses = ScriptPauses()
            pauses.keep_exit_codes([found[saver]])

            assert pauses.is_paused(found[shell.pid])
            assert pauses.due(0.0) == [found[shell.pid]]
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.parametrize("is_exiting", [False, True])
def test_the_end_of_a_reader_continues_its_script_unless_the_saver_is_exiting(monkeypatch, is_exiting):
    with subprocess.Popen(["bash", "-c", "sleep 100 | cat; true"], start_new_session=True) as shell:

        def children():
            return {process_tree.name(pid): pid for pid in process_tree.children(shell.pid)}

        try:
            wait_until(lambda: children().keys() == {"sleep", "cat"}, what="both programs run", within_s=30)
            script, saver, reader = process_roles.look_at([shell.pid, children()["sleep"], children()["cat"]])
            script.role = process_roles.Role.SCRIPT
            monkeypatch.setattr(process_tree, "tells_exits", lambda: False)
            pauses = ScriptPauses()
            pauses.keep_exit_codes([saver])
            wait_until(
                lambda: pauses.advance([]) or process_tree.stat(shell.pid).state == "T", what="pause", within_s=30
            )
            reader.send(signal.SIGKILL)
            wait_until(lambda: process_tree.stat(reader.pid).state == "Z", what="the reader's end", within_s=30)
            # No process can be held in the middle of its exit.
            monkeypatch.setattr(process_tree, "is_stuck", lambda _pid: is_exiting)

            assert pauses.due(0.0) == ([] if is_exiting else [script])
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
