"""Long tasks ride out the loss of masters, of their agent and of contact, in a cluster of real processes."""

from __future__ import annotations

import re
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from chaos.waiting import guarantee
from depalma import Client, LocalCluster, Rejected

WaitUntil = Callable[..., Any]
GATED = "echo before; until [ -e gate ]; do sleep 0.1; done; echo after; touch ended"


@pytest.fixture
def cluster(fresh_cluster: Callable[..., LocalCluster]) -> LocalCluster:
    return fresh_cluster(masters=1, agents=1, slots=3, settings={"lease_s": 4.0, "heartbeat_s": 0.25})


def test_a_long_task_outlives_agents_and_masters(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: WaitUntil
) -> None:
    long = client.command(["sh", "-c", GATED], cwd=tmp_path, survive_s=600)
    wait_until(lambda: long.tasks("running"))
    cluster.restart("h1")
    short = client.command(["sh", "-c", "echo $$ > pid$DEPALMA_ATTEMPT; exec sleep 600"], cwd=tmp_path, survive_s=0)
    wait_until(lambda: short.tasks("running"))

    cluster.kill("h1")
    assert "its agent died" in wait_until(lambda: short.tasks("queued"))[0].attempts[0].reason
    cluster.restart("h1")
    pid = wait_until(lambda: (tmp_path / "pid2").exists() and (tmp_path / "pid2").read_text().strip())

    cluster.kill("m1")
    with guarantee():
        wait_until(lambda: not Path("/proc", pid).exists())
    (tmp_path / "gate").touch()
    wait_until((tmp_path / "ended").exists)
    cluster.restart("m1")

    assert [(task.state, task.attempt) for task in long.wait(60).tasks()] == [("succeeded", 1)]
    assert long.logs() == "before\nafter\n"
    again = wait_until(lambda: short.tasks()[0], lambda task: task.attempt == 3)
    assert [attempt.state for attempt in again.attempts[:2]] == ["lost", "lost"]


def test_a_long_task_of_a_silent_host_waits_for_its_deadline_or_an_administrator(
    cluster: LocalCluster, client: Client, ctl: Callable[..., Any], wait_until: WaitUntil
) -> None:
    long = client.command(["sleep", "600"], survive_s=600)
    short = client.command(["sleep", "600"])
    wait_until(lambda: long.tasks("running") and short.tasks("running"))
    with pytest.raises(Rejected, match="h1 is not off"):
        client.declare_host_lost("h1")

    cluster.pause("h1")
    wait_until(lambda: client.host("h1").state == "suspect")
    assert "host h1, which does not answer" in ctl("logs", str(long.id), code=None).stderr
    cluster.kill("m1", signal.SIGKILL)  # the next leader has only the log to go by
    cluster.restart("m1", wait_s=0)

    wait_until(lambda: short.tasks("queued"))
    (task,) = long.tasks("running")
    assert task.outage.moves_at - task.outage.silent_since == pytest.approx(600 * 1.25, abs=2)
    assert re.search(r"h1 silent for \S+; this task moves at .*\d:\d\d", ctl("show", task.id).stdout)
    assert f"task {task.id} moves at" in ctl("why", str(long.id)).stdout
    long.cancel()
    assert "this task ends at" in ctl("show", task.id).stdout
    ctl("host", "lost", "h1")
    assert long.tasks()[0].state == "cancelled"
