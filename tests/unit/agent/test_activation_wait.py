"""A session waits for an entry point that has yet to start a command of plain words."""

import math
import os
import subprocess
import time
from types import SimpleNamespace

import pytest

from depalma.agent.images import activation


@pytest.mark.parametrize(("age_s", "active"), [(0, "yes"), (60, None)], ids=["just started", "long at work"])
def test_only_a_young_entry_point_is_waited_for(tmp_path, monkeypatch, age_s, active):
    note = tmp_path / "command"
    note.write_bytes(b"sleep\x0099\x00")
    words = ["sh", "-c", 'echo ready; read line; export ACTIVE=yes; exec "$@"', "entry", "sleep", "99"]
    variables = {"PATH": os.defpath, "DEPALMA_JOB_ID": "1"}
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables) as entry_point:

        def go_on_while_it_waits(seconds):
            entry_point.stdin.close()
            time.sleep(seconds)

        now = note.stat().st_mtime + age_s
        clock = SimpleNamespace(time=lambda: now, monotonic=time.monotonic, sleep=go_on_while_it_waits)
        monkeypatch.setattr(activation, "time", clock)
        try:
            entry_point.stdout.readline()
            assert activation.activated({}, entry_point.pid, str(note), math.inf).get("ACTIVE") == active
        finally:
            entry_point.kill()
