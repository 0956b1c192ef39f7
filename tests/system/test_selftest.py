"""`depalmactl selftest` on a local cluster in which somebody else's task runs. Over ssh: tests/chaos/test_boot.py."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.ctl.selftest import faults
from tests.system.conftest import Ctl


def pids(cluster: LocalCluster) -> dict[str, int | None]:
    return {entry.id: entry.pid for entry in LocalCluster.attach(cluster.directory).processes}


def selftest(ctl: Ctl, cluster: LocalCluster, *words: str, code: int = 0) -> dict[str, dict[str, Any]]:
    access = ("--masters", ",".join(cluster.masters), "--token-file", cluster.token_file, "--ca", cluster.ca)
    return {row["check"]: row for row in json.loads(ctl(*access, "selftest", "-o", "json", *words, code=code).stdout)}


def unfinished(client: Client) -> list[int]:
    return [job.id for job in client.jobs() if job.finished_at is None]


def test_without_consent_nothing_is_ended(cluster: LocalCluster, client: Client, ctl: Ctl) -> None:
    before = pids(cluster)

    rows = selftest(ctl, cluster)

    assert [row["status"] for row in rows.values()] == ["ok"] * 4 + ["skip"] * 3
    assert rows["gpus"]["detail"].startswith("no card was found on h1")
    assert rows["hosts"]["measured"] == {"hosts": len(client.hosts())}
    assert all("selftest" in job.tags for job in client.jobs())
    assert "there is no host 'h99'" in ctl("selftest", "--end-leader", "--end-agent", "h99", code=2).stderr
    assert (pids(cluster), unfinished(client)) == (before, [])


def test_an_interruption_leaves_no_job(
    cluster: LocalCluster, client: Client, environment: dict[str, str], wait_until: Callable[..., Any]
) -> None:
    cluster.pause("h1")
    try:
        with subprocess.Popen([sys.executable, "-m", "depalma.ctl", "selftest"], env=environment) as process:
            wait_until(lambda: unfinished(client))
            process.send_signal(signal.SIGTERM)
            cluster.resume("h1")
    finally:
        cluster.resume("h1")
    assert process.returncode == 130
    assert unfinished(client) == []


def test_a_second_attempt_finds_a_first_one_that_lives(wait_until: Callable[..., Any], tmp_path: Path) -> None:
    def attempt(number: int) -> subprocess.Popen[bytes]:
        environment = {"SELFTEST": str(tmp_path), "DEPALMA_ATTEMPT": str(number)}
        return subprocess.Popen(["sh", "-c", faults.TWO_ATTEMPTS], env=environment)

    with attempt(1) as first:
        try:
            wait_until(lambda: attempt(2).wait() == faults.BESIDE_FIRST)
        finally:
            first.kill()
    assert attempt(2).wait() == 0


@pytest.mark.timeout(300)
def test_it_ends_only_what_the_cluster_and_other_work_can_bear(
    fresh_cluster: Callable[..., LocalCluster], ctl: Ctl, wait_until: Callable[..., Any]
) -> None:
    cluster = fresh_cluster(masters=3, agents=2, slots=2)
    with cluster.client() as client:
        other = client.command(["sleep", "600"], on_host="h1", tags=["selftest"])
        wait_until(lambda: other.tasks("running"))
        follower = next(master.id for master in client.masters() if master.role == "follower")
        cluster.kill(follower)
        before = pids(cluster)

        rows = selftest(ctl, cluster, "--end-leader", "--end-agent", "h1", code=1)

        assert rows["leader"]["detail"].startswith(f"nothing was ended: no answer from {follower}")
        assert rows["agent"]["detail"].startswith("nothing was ended: h1 runs other work")
        assert pids(cluster) == before

        cluster.restart(follower)
        before, leader = pids(cluster), cluster.leader()
        try:
            rows = selftest(ctl, cluster, "--end-leader", "--end-agent", "h2")

            assert {row["status"] for row in rows.values() if row["check"] != "gpus"} == {"ok"}
            assert "a task kept running" in rows["leader"]["detail"]
            assert "never ran twice at once" in rows["agent"]["detail"]
            assert {name for name, pid in pids(cluster).items() if pid != before[name]} == {leader, "h2"}
            assert sorted(master.role for master in client.masters()) == ["follower", "follower", "leader"]
            assert {host.state for host in client.hosts()} == {"up"}
            assert unfinished(client) == [other.id]
            assert [(task.state, task.attempt) for task in other.tasks()] == [("running", 1)]
        finally:
            other.cancel()
            for name in ("h2", leader):  # `cluster` does not know the new processes
                LocalCluster.attach(cluster.directory).kill(name, signal.SIGTERM)
