"""The remote helper, which `cluster up` runs on each machine, with a real master and agent in their own home
directory."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from chaos.waiting import wait_until
from depalma import Client
from depalma.common import config as cluster_file
from depalma.common.service import launch
from depalma.deploy import plan
from depalma.deploy.local.directory import free_ports
from depalma.deploy.local.processes import alive, identify
from depalma.deploy.messages import Action, DaemonReport, DaemonSpec, HelperReply, HelperRequest, decode_reply, encode
from tests.support.certificates import throwaway_secrets


class Machine:
    """One home directory, a cluster of one master and one agent."""

    def __init__(self, home: Path) -> None:
        self.folder = home / ".local/state/depalma/clusters/lab"
        port, raft_port = free_ports(2)
        throwaway_secrets(home / "secrets", ["m1"], cluster="lab")
        self.raw: dict[str, Any] = {
            "cluster": "lab",
            "masters": [{"id": "m1", "host": "127.0.0.1", "port": port, "raft_port": raft_port, "dir": "~/m1"}],
            "hosts": [{"name": "h1", "host": "127.0.0.1", "slots": 1, "dir": str(home / "h1")}],
        }
        self.secrets = home / "secrets"
        self.changes: dict[str, Any] = {}  #: of the agent's spec

    def orders(self) -> tuple[DaemonSpec, ...]:
        config = cluster_file.parse(msgspec.yaml.encode(self.raw).decode())
        (machine,) = plan.machines(config, self.secrets, "r1")
        return tuple(replace(each, **self.changes) if each.role == "agent" else each for each in machine.daemons)

    def ask(self, action: Action, patience_s: float = 20.0) -> HelperReply:
        order = HelperRequest(action=action, cluster="lab", daemons=self.orders(), patience_s=patience_s)
        argv = [sys.executable, "-P", "-m", "depalma.deploy.keeper"]
        done = subprocess.run(argv, input=encode(order), stdout=subprocess.PIPE, check=True, timeout=60)
        answer = decode_reply(done.stdout, HelperReply)
        assert answer is not None
        return answer

    def reports(self, action: Action, patience_s: float = 20.0) -> dict[str, DaemonReport]:
        return {report.id: report for report in self.ask(action, patience_s).reports}


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    monkeypatch.setenv("HOME", str(tmp_path))
    made = Machine(tmp_path)
    yield made
    made.ask("kill", 5.0)


def test_start_again_change_and_stop(machine: Machine) -> None:
    first = machine.reports("start")
    assert {name: (r.did, r.running, r.problem) for name, r in first.items()} == dict.fromkeys(
        ("m1", "h1"), ("started", True, "")
    )
    assert {name: (r.did, r.pid) for name, r in machine.reports("start").items()} == {
        name: ("", report.pid) for name, report in first.items()
    }

    # Only a file changed: written, nothing restarted.
    machine.raw["hosts"][0]["priority"] = 3
    assert {name: r.differs for name, r in machine.reports("look").items()} == {"m1": "files", "h1": "files"}
    again = machine.reports("start")
    assert {name: (r.did, r.pid) for name, r in again.items()} == {
        name: ("updated", report.pid) for name, report in first.items()
    }

    machine.raw["hosts"][0]["slots"] = 2
    again = machine.reports("start")
    assert (again["h1"].did, again["m1"].did) == ("restarted", "updated")
    assert again["h1"].pid != first["h1"].pid

    assert {r.did for r in machine.reports("stop").values()} == {"stopped"}
    assert {(r.did, r.running) for r in machine.reports("stop").values()} == {("", False)}
    assert not list(machine.folder.glob("*/process.json"))


def test_a_command_outlives_a_release_that_fails_and_one_that_works(machine: Machine, tmp_path: Path) -> None:
    first = machine.reports("start")["h1"]
    broken = tmp_path / "broken-python"
    broken.write_text(f'#!/bin/sh\n[ "$1" = -P ] && exit 1\nexec {sys.executable} "$@"\n')
    broken.chmod(0o755)
    url = next(daemon.url for daemon in machine.orders() if daemon.url)
    with Client(url, token_file=machine.secrets / "token", ca=machine.secrets / "ca.crt") as client:
        job = client.command(["sh", "-c", "until [ -e gate ]; do sleep 0.1; done"], cwd=tmp_path, survive_s=20)
        wait_until(lambda: job.tasks("running"), within_s=60, what="the command runs")

        machine.changes = {"hand_over": True, "fingerprint": "broken", "python": str(broken)}
        assert machine.reports("start")["h1"].problem.startswith("ended with exit code 1")
        machine.changes = {"hand_over": True, "fingerprint": "mended"}
        last = machine.reports("start")["h1"]

        assert (last.did, last.problem) == ("restarted", "")
        assert last.pid != first.pid
        (tmp_path / "gate").touch()
        assert [(task.state, task.attempt) for task in job.wait(60).tasks()] == [("succeeded", 1)]


def test_a_daemon_that_cannot_start_is_reported_with_its_last_error(machine: Machine) -> None:
    machine.raw["masters"][0]["dir"] = "/proc/nowhere"

    report = machine.reports("start")["m1"]

    assert not report.running
    assert report.problem.startswith("ended with exit code 1: ")
    assert "/proc/nowhere" in report.problem


def test_a_pid_that_was_used_again_is_left_alone(machine: Machine) -> None:
    other = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)"])
    try:
        who = identify(other.pid)
        assert who is not None
        directory = machine.folder / "agent-h1"
        directory.mkdir(parents=True)
        record = {"pid": other.pid, "started": who.started - 1, "boot": launch.boot_id(), "fingerprint": "", "argv": []}
        (directory / "process.json").write_bytes(msgspec.json.encode(record))

        reports = machine.reports("kill", 1.0)

        assert [report.did for report in reports.values()] == ["", ""]
        assert alive(who)
        assert not (directory / "process.json").exists()
    finally:
        other.kill()
        other.wait()


def test_what_outlived_a_daemon_is_killed_although_its_environment_is_gone(machine: Machine) -> None:
    directory = machine.folder / "agent-h1"
    directory.mkdir(parents=True)
    daemon = ["/bin/sh", "-c", "env -i setsid sleep 60 >/dev/null & echo $!"]
    left = identify(
        int(subprocess.check_output([sys.executable, launch.__file__, directory / "process.json", "", *daemon]))
    )
    assert left is not None
    assert machine.reports("kill", 1.0)["h1"].did == "killed"
    assert not alive(left)


def test_the_record_of_another_machine_stays(machine: Machine) -> None:
    """Two machines may share a home directory."""
    directory = machine.folder / "agent-h1"
    directory.mkdir(parents=True)
    record = {"pid": os.getpid(), "started": launch.started(os.getpid()), "boot": "x", "fingerprint": "", "argv": []}
    (directory / "process.json").write_bytes(msgspec.json.encode(record))

    assert not machine.reports("look")["h1"].running
    machine.ask("stop", 1.0)

    assert (directory / "process.json").exists()


def test_a_secret_that_is_no_longer_needed_goes(machine: Machine) -> None:
    directory = machine.folder / "agent-h1/secrets"
    directory.mkdir(parents=True)
    (directory / "ca.key").write_text("of an earlier release")
    (directory / "agent.token").write_text("old")
    (directory / "agent.token").chmod(0o644)

    machine.reports("start")

    assert sorted(path.name for path in directory.iterdir()) == ["agent.token", "ca.crt"]
    assert (directory / "agent.token").read_bytes() == (machine.secrets / "agent.token").read_bytes()
    assert (directory / "agent.token").stat().st_mode & 0o777 == 0o600
