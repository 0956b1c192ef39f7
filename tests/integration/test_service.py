"""The real supervisor around a small daemon. With systemd, cron and reboots: tests/chaos/test_boot.py."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.waiting import wait_until
from depalma.common.service import control, installation, launch, log_file, status
from depalma.common.service.directory import Definition, Ending, ServiceDirectory


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServiceDirectory]:
    monkeypatch.setenv("HOME", str(tmp_path))
    made = ServiceDirectory(tmp_path / "it's agent-h1")
    made.path.mkdir()
    yield made
    control.stop(made)


def install(directory: ServiceDirectory, program: str = "import signal; signal.pause()", **fields: Any) -> None:
    installation.install(directory, Definition(argv=[sys.executable, "-S", "-c", program], unit="none", **fields))


def service(directory: ServiceDirectory, verb: str) -> int:
    return subprocess.call(["sh", directory.script, verb], timeout=120)


def soon[T](look: Callable[[], T]) -> T:
    return wait_until(look, within_s=60, what="the service")


def test_a_crash_is_restarted_and_a_killed_supervisor_replaced(folder: ServiceDirectory) -> None:
    install(folder)
    stale = {"pid": os.getpid(), "started": launch.started(os.getpid()), "boot": "an earlier one"}
    folder.record_file.write_text(json.dumps(stale))
    folder.ending_file.write_text(json.dumps({"boot": "an earlier one", "code": 0, "final": True}))
    service(folder, "boot")
    first = soon(folder.daemon_pid)
    assert (service(folder, "run"), folder.daemon_pid()) == (0, first)

    assert service(folder, "crash") == 0
    soon(lambda: folder.daemon_pid() not in (None, first))
    second = folder.daemon_pid()

    control.send(folder.supervisor_pid(), signal.SIGKILL)
    soon(lambda: not folder.supervisor_pid())
    assert service(folder, "crash") == 1
    service(folder, "boot")
    assert (service(folder, "status"), folder.daemon_pid()) == (0, second)
    service(folder, "crash")
    soon(lambda: folder.daemon_pid() not in (None, second))

    service(folder, "stop")
    service(folder, "boot")
    assert (folder.supervisor_pid(), folder.daemon_pid()) == (None, None)


def test_it_tries_again_until_the_cluster_refuses(folder: ServiceDirectory, tmp_path: Path) -> None:
    install(folder, "f = open('starts', 'a'); f.write('x'); raise SystemExit(f.tell())")
    folder.record_file.touch()  # as after a power cut
    service(folder, "run")
    service(folder, "boot")
    assert (folder.ending(), (tmp_path / "starts").read_text()) == (Ending(3, final=True), "xxx")


def test_it_waits_for_data_that_come_late(folder: ServiceDirectory, tmp_path: Path) -> None:
    install(folder, mount=str(tmp_path))
    service(folder, "boot")
    soon(lambda: "waiting for the file system" in folder.log.read_text())
    install(folder, state=str(tmp_path / "raft"))
    soon(lambda: "waiting for its data" in folder.log.read_text())
    assert (folder.daemon_pid(), status.why_down(folder)) == (None, f"waits for its data in {tmp_path}/raft")
    (tmp_path / "raft").mkdir()
    soon(folder.daemon_pid)


def test_it_starts_where_no_new_record_can_be_made(folder: ServiceDirectory) -> None:
    install(folder)
    folder.record_file.write_text("x" * 1000)
    (folder.path / "process.json.new").symlink_to("/dev/full")
    service(folder, "boot")
    soon(folder.daemon_pid)


def test_the_log_of_a_running_daemon_stays_short(folder: ServiceDirectory) -> None:
    program = f"""if True:
        import os, signal, time
        os.write(1, b"x" * {log_file.LIMIT_BYTES + 1000} + b"end")
        os.kill(os.getppid(), signal.SIGCHLD)  # or the test would wait for the supervisor's next look
        while os.fstat(1).st_size: time.sleep(0.01)
        os.write(1, b"after")"""
    install(folder, program)
    service(folder, "run")
    older = (folder.path / "log.1").read_bytes()
    assert (len(older), older[-3:], folder.log.read_text()) == (log_file.LIMIT_BYTES, b"end", "after")
