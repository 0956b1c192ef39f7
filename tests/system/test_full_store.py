"""A store that is really full, or a quota that is exceeded, stops only those who fill it."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from depalma import Client, LocalCluster
from depalma.model import FINAL_STATES
from tests.support.directories import write_files
from tests.system.calm import START_S, STEADY
from tests.system.test_fair_disks import MIB, Call, large_blobs, writes

BUDGET_MIB = 12


@pytest.fixture(scope="module")
def cluster(start_cluster: Call, wait_until: Call) -> Iterator[LocalCluster]:
    budgets = {"master_data_bytes": BUDGET_MIB * MIB, "host_data_bytes": BUDGET_MIB * MIB, "backup_every_s": 0}
    with start_cluster(masters=3, agents=2, slots=1, settings=STEADY | budgets, start_s=START_S) as made:
        with made.client() as client:
            wait_until(lambda: len(client.storage().hosts) == 2)
        yield made


@pytest.fixture(scope="module")
def bob(cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client() as admin, Client(cluster.masters, token=admin.add_user("bob").token) as client:
        yield client


@pytest.fixture(autouse=True)
def _empty_store(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wait_until: Call) -> Iterator[None]:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    client.set_quota("user", "bob", {"storage_bytes": 100 * MIB})
    yield
    if jobs := client.jobs(all=True):
        client.cancel(*jobs)
        wait_until(lambda: all(job.state in FINAL_STATES for job in client.jobs(all=True)))
        client.remove_jobs(*jobs)
    for data_set in client.data_sets():
        client.remove_data(data_set.name)


@pytest.fixture
def add(cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Call) -> Call:
    def add_what_nearly_fills_a_budget(name: str) -> None:
        client.add_data(name, write_files(tmp_path / name, {"data": os.urandom(int((BUDGET_MIB - 1.5) * MIB))}))
        if name == "on-masters":  # Any of them may lead later.
            wait_until(lambda: all(large_blobs(cluster.directory / master) for master in ("m1", "m2", "m3")))
            wait_until(lambda: all(host.kept_bytes == 0 for host in client.storage().hosts))

    return add_what_nearly_fills_a_budget


def replace_leader(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.restart(leader)


def says_hello(client: Client, host: str) -> bool:
    return client.command(["echo", "hello"], on_host=host).wait(30).state == "succeeded"


def test_waiting_results_leave_their_slots_to_others_over_an_election_and_a_restart(
    cluster: LocalCluster, client: Client, bob: Client, add: Call, ctl: Call, wait_until: Call, tmp_path: Path
) -> None:
    add("on-masters")
    add("on-hosts")
    # Only a command that has run for a moment outlives its agent.
    all_but_the_first = f"head -c $(( ($DEPALMA_TASK_INDEX > 0) * {2 * MIB} )) /dev/urandom > out; sleep 0.5"
    sweep = bob.command(["sh", "-c", all_but_the_first], array=3, outputs=["out"], on_host="h1")
    training = bob.command(writes("ckpt/state", 2, "sleep 0.5"), checkpoint="ckpt", on_host="h2")
    wait_until(lambda: client.storage().awaiting_room == {"bob": 2})

    assert says_hello(client, "h1")
    assert "waits for room in the store for 1 ended task" in ctl("why", str(sweep.id)).stdout
    assert not re.search(r"% \S+ left", ctl("show", str(sweep.id)).stdout)
    assert "no room for 2 ended tasks of bob" in ctl("doctor", code=1).stdout

    replace_leader(cluster)
    for host in ("h1", "h2"):
        cluster.restart(host)
        assert says_hello(client, host)
    assert sweep.view().tasks.queued == 1
    for job, task, name in ((sweep, 1, "out"), (training, 0, "state")):
        wait_until(job.view, lambda view: view.warnings)
        ctl("result", f"{job.id}.{task}", "--output", str(tmp_path / "fetched" / str(job.id)))
        assert [path.stat().st_size for path in (tmp_path / "fetched").rglob(name)] == [2 * MIB]

    client.remove_data("on-masters")

    assert [job.wait(60).state for job in (sweep, training)] == ["succeeded"] * 2
    assert {(task.attempt, task.warnings) for job in (sweep, training) for task in job.tasks()} == {(1, ())}
    assert client.storage().awaiting_room == {}


def test_a_call_that_waits_for_an_absent_host_leaves_its_slot_too(
    cluster: LocalCluster, client: Client, add: Call, wait_until: Call
) -> None:
    add("on-masters")
    cluster.kill("h2", 15)
    call = client.map(os.urandom, [2 * MIB])
    wait_until(call.view, lambda view: view.waits_for_storage)

    assert says_hello(client, "h1")
    cluster.restart("h2")
    assert call.wait(60).state == "succeeded"


@pytest.mark.parametrize("then", ["room is made", "job is cancelled", "task is cancelled"])
def test_the_rest_of_a_gang_ends_while_the_checkpoint_of_an_evicted_member_waits(
    client: Client, add: Call, ctl: Call, wait_until: Call, tmp_path: Path, then: str
) -> None:
    add("on-masters")
    add("on-hosts")
    program = f"""
import os, pathlib, signal
if not os.path.exists("ckpt/state"):
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    if os.environ["DEPALMA_TASK_INDEX"] == "0":
        pathlib.Path("ckpt/state").write_bytes(os.urandom({2 * MIB}))
        pathlib.Path("{tmp_path}/saved").touch()
    signal.pause()
"""
    gang = client.command([sys.executable, "-c", program], hosts=2, checkpoint="ckpt", grace_s=2)
    wait_until((tmp_path / "saved").exists)
    evicted, other = (task.host for task in gang.tasks())
    client.drain_host(evicted, deadline_s=0.1)
    wait_until(gang.view, lambda view: view.waits_for_storage)
    assert "until the store has room" in client.get(f"/v1/hosts/{evicted}")["reason"]
    client.undrain_host(evicted)

    assert says_hello(client, other)
    if then.endswith("cancelled"):
        ctl("cancel", str(gang.id) if then == "job is cancelled" else f"{gang.id}.0")
        wait_until(gang.view, lambda view: not view.tasks.running, 30)
    else:
        client.remove_data("on-masters")
        assert gang.wait(60).state == "succeeded"


def test_a_user_past_the_quota_gets_no_new_task_under_any_leader_but_an_evicted_one_goes_on(
    cluster: LocalCluster, client: Client, bob: Client, ctl: Call, wait_until: Call
) -> None:
    training = bob.command(["sleep", "600"], on_host="h1")
    wait_until(lambda: training.tasks()[0].state == "running")
    later = bob.command(["true"], on_host="h1")
    large = bob.command(writes("out", 2), outputs=["out"]).wait(60)
    client.set_quota("user", "bob", {"storage_bytes": MIB})
    wait_until(later.view, lambda view: view.waits_for_storage)

    replace_leader(cluster)
    cluster.kill("h1", 15)
    cluster.restart("h1")
    wait_until(lambda: training.tasks()[0], lambda task: (task.state, task.attempt) == ("running", 2))
    training.cancel()

    assert says_hello(client, "h1")
    assert "user bob stores more than the quota allows" in ctl("why", str(later.id)).stdout
    bob.remove_jobs(large)
    assert later.wait(60).state == "succeeded"


def test_the_largest_things_promise_only_what_rm_frees(client: Client, ctl: Call, tmp_path: Path) -> None:
    common = write_files(tmp_path / "common", {"data": os.urandom(3 * MIB)}) / "data"
    jobs = [client.command(writes("out", 1), inputs=[common], outputs=["out"]).wait(60) for _ in range(2)]

    first, second = client.storage().users[0].largest

    assert (first.shared_bytes // MIB, first.shared_with, second.shared_bytes) == (3, (f"job {jobs[1].id}",), 0)
    assert f"freed only together with job {jobs[1].id}" in ctl("usage", "--users").stderr
    assert client.remove_jobs(jobs[0]).freed_bytes == first.size_bytes
