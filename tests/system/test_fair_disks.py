"""Budgets are really filled: versions and removed data go at once, quotas refuse, and finished tasks wait for room."""

from __future__ import annotations

import contextlib
import hashlib
import os
import pty
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import depalma
from depalma import Client, LocalCluster
from depalma.client.routes import blobs as blob_routes
from depalma.client.transfers import blobs
from depalma.errors import DepalmaError, Rejected
from depalma.model import FINAL_STATES
from depalma.model.data.digests import is_chunked, is_digest
from tests.support.directories import write_files
from tests.support.rejections import rejected
from tests.system.calm import START_S, STEADY

MIB = 2**20
BUDGET_MIB = 12
MACHINES = ("m1", "m2", "m3", "h1", "h2")
Call = Callable[..., Any]


@pytest.fixture(scope="module")
def cluster(start_cluster: Call, wait_until: Call) -> Iterator[LocalCluster]:
    budgets = {"master_data_bytes": BUDGET_MIB * MIB, "host_data_bytes": BUDGET_MIB * MIB, "backup_every_s": 0}
    with start_cluster(masters=3, agents=2, slots=2, settings=STEADY | budgets, start_s=START_S) as made:
        with made.client() as client:
            wait_until(lambda: len(client.storage().hosts) == 2)
        yield made


@pytest.fixture(scope="module")
def ann(cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client() as admin, Client(cluster.masters, token=admin.add_user("ann").token) as client:
        yield client


@pytest.fixture(scope="module")
def bob(cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client() as admin, Client(cluster.masters, token=admin.add_user("bob").token) as client:
        yield client


@pytest.fixture(autouse=True)
def _leave_the_store_empty(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wait_until: Call) -> Any:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    yield
    if jobs := client.jobs(all=True):
        client.cancel(*jobs)
        wait_until(lambda: all(job.state in FINAL_STATES for job in client.jobs(all=True)))
        client.remove_jobs(*jobs)
    for data_set in client.data_sets():
        client.remove_data(data_set.name)
    for quota in client.order().quotas:
        client.set_quota(quota.kind, quota.name, None)


@pytest.fixture
def add(tmp_path: Path) -> Call:
    def add_random_data(user: Client, name: str, size_mib: float) -> None:
        user.add_data(name, write_files(tmp_path / name, {"data": os.urandom(int(size_mib * MIB))}))

    return add_random_data


def large_blobs(machine: Path) -> set[str]:
    return {path.name for path in machine.glob("blobs/c[ha]*/*") if is_digest(path.name) and is_chunked(path.name)}


def on_any_machine(cluster: LocalCluster) -> set[str]:
    return set().union(*(large_blobs(cluster.directory / name) for name in MACHINES))


def writes(name: str, size_mib: int, then: str = "true") -> list[str]:
    return ["sh", "-c", f"head -c {size_mib * MIB} /dev/urandom > {name}; {then}"]


def test_a_user_gets_half_of_each_budget_once_another_has_data(
    ann: Client, bob: Client, add: Call, ctl: Call, wait_until: Call
) -> None:
    add(ann, "small", 1)
    add(bob, "first", 5)
    add(bob, "second", 4)  # The masters have room for this, but it is not his.

    with pytest.raises(Rejected, match=r"(?s)half of .*data rm first.*data rm second") as refusal:
        add(bob, "third", 2.5)

    assert refusal.value.code == "over_quota"
    of_bob, of_ann = ann.storage().users
    assert (of_bob.stored_bytes // MIB, of_bob.on_hosts_bytes // MIB, of_bob.quota_bytes) == (9, 4, 12 * MIB)
    assert (of_ann.user, of_ann.stored_bytes // MIB) == ("ann", 1)
    assert "depalmactl data rm first" in ctl("usage", "--users").stderr
    add(ann, "hers", 4)
    wait_until(ann.storage, lambda store: not store.backlog_blobs)
    assert re.search(r"warn +data +the masters use 10", ctl("doctor", code=None).stdout)
    bob.remove_data("first")
    add(bob, "fourth", 2.5)


def test_a_quota_refuses_new_work_but_not_the_result_of_a_running_job(
    client: Client, ann: Client, bob: Client, add: Call, ctl: Call
) -> None:
    ctl("order", "quota", "user", "ann", "storage=2M")
    client.set_quota("tag", "video", {"storage_bytes": MIB})
    job = ann.command(writes("out", 2, "cp out ckpt/state"), outputs=["out"], checkpoint="ckpt", tags=["video"])
    assert job.wait(60).state == "succeeded"
    assert ann.storage().users[0].stored_bytes // MIB == 6, "the last version has the output too"

    with pytest.raises(Rejected, match=rf"(?s)the quota is 2 MiB.*depalmactl rm {job.id}"):
        ann.command(["true"])
    with pytest.raises(Rejected, match="cannot be uploaded: user ann"):
        add(ann, "more", 1)
    with pytest.raises(Rejected, match="tag video stores 6"):
        bob.command(["true"], tags=["video"])
    with rejected("not_authorised"):
        bob.remove_jobs(job)
    bob.command(["true"], hold=True)

    assert ann.remove_jobs(job).freed_bytes // MIB == 6
    ann.command(["true"], hold=True, tags=["video"])


def test_small_uploads_to_different_masters_share_one_quota(cluster: LocalCluster, client: Client) -> None:
    token = client.add_user("cyd").token
    client.set_quota("user", "cyd", {"storage_bytes": 2500})

    def upload_to(master: str) -> None:
        data = os.urandom(1000)
        with Client([master], token=token) as cyd:  # The first request of a client goes to the master that it names.
            cyd._run(blob_routes.put(hashlib.sha256(data).hexdigest(), data))

    upload_to(cluster.masters[0])
    upload_to(cluster.masters[1])
    for master in cluster.masters:
        with pytest.raises(Rejected, match="cannot be uploaded beside"):
            upload_to(master)


def test_in_a_full_store_tasks_wait_and_say_so_until_removed_data_gives_way(
    cluster: LocalCluster, client: Client, ann: Client, bob: Client, add: Call, ctl: Call, wait_until: Call
) -> None:
    wait_until(lambda: not on_any_machine(cluster))
    add(bob, "on-masters", BUDGET_MIB - 0.3)
    add(bob, "on-hosts", BUDGET_MIB - 0.3)
    with pytest.raises(Rejected, match="the store is full") as refusal:
        add(bob, "more", 2)
    assert refusal.value.code == "too_large"

    result = ann.command(writes("out", 2), outputs=["out"])
    last_state = ann.command(writes("ckpt/state", 2), checkpoint="ckpt")
    training = ann.command(writes("ckpt/state", 2, "sleep 600"), checkpoint="ckpt", checkpoint_every_s=0.5)
    given_up = ann.command(writes("out", 2), outputs=["out"])
    for job in (result, last_state, training, given_up):
        wait_until(job.view, lambda view: "the store is full" in "".join(view.warnings))

    assert "wait for room" in ctl("why", str(result.id)).stdout
    for command in ("show", "why"):
        assert "the checkpoint was not committed" in ctl(command, str(training.id)).stdout
    wait_until(lambda: client.storage().blobs_on_hosts)
    report = ctl("doctor", code=1).stdout
    assert "the store is full" in report
    assert "stored by bob" in report
    given_up.cancel()
    assert given_up.wait(60).state == "cancelled"

    bob.remove_data("on-masters")

    assert [job.wait(60).state for job in (result, last_state)] == ["succeeded"] * 2
    assert result.view().warnings == ()
    wait_until(training.view, lambda view: view.checkpoint and not view.warnings)


def test_a_small_tree_goes_to_the_masters_of_a_user_whose_half_is_full(
    cluster: LocalCluster, ann: Client, bob: Client, add: Call
) -> None:
    add(ann, "hers", 1)
    bob.command(writes("out", 7), outputs=["out"]).wait(60)
    assert bob.storage().users[0].stored_bytes > BUDGET_MIB * MIB / 2
    on_hosts = large_blobs(cluster.directory / "h1")

    add(bob, "tiny", 0.002)

    assert large_blobs(cluster.directory / "h1") <= on_hosts


def test_a_result_that_can_never_fit_does_not_wait(client: Client) -> None:
    job = client.command(writes("out", BUDGET_MIB + 1), outputs=["out"]).wait(60)
    assert job.state == "failed"
    assert f"depalmactl result {job.id}.0 --all" in job.view().reason


def test_rm_asks_frees_every_copy_and_keeps_the_record(
    cluster: LocalCluster, client: Client, ctl: Call, environment: dict[str, str], wait_until: Call
) -> None:
    job = client.command(writes("out", 2, "cp out left; echo printed"), outputs=["out"]).wait(60)
    digest = job.tasks()[0].outputs.digest
    reader = ctl("submit", "--hold", "--input", f"job:{job.id}", "--", "true").stdout.strip()
    with pytest.raises(Rejected, match=f"job {reader} has not ended, and needs"):
        client.remove_jobs(job)
    client.cancel(int(reader))

    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
        keys.write(b"n\n")
        argv = [sys.executable, "-m", "depalma.ctl", "rm", str(job.id)]
        asked = subprocess.run(argv, stdin=stdin, env=environment, capture_output=True, text=True, check=False)
    assert "This frees 4" in asked.stderr
    assert digest in on_any_machine(cluster)

    assert "frees 4" in ctl("rm", f"{job.id}-{reader}").stderr

    wait_until(lambda: digest not in on_any_machine(cluster))
    assert not list(cluster.directory.glob(f"h?/output/{job.id}/*.files"))
    assert (client.job(job.id).state, client.job(job.id).view().removed) == ("succeeded", True)
    assert ctl("logs", str(job.id)).stdout == "printed\n"
    for words in (f"result {job.id} --output here", f"submit --like {job.id}", f"submit --input job:{job.id} true"):
        assert "were removed" in ctl(*words.split(), code=None).stderr


def test_a_project_that_rm_has_freed_is_sent_again(cluster: LocalCluster, tmp_path: Path, wait_until: Call) -> None:
    project = write_files(tmp_path / "project", {"notes.txt": b"sent twice"})
    with cluster.client(project=project, python=sys.executable) as client:
        assert client.submit(abs, -1).result(60) == 1
        source = client.job("last").view().asked.project.source.digest
        client.remove_jobs("last")
        wait_until(lambda: source not in on_any_machine(cluster))
        assert client.submit(abs, -2).result(60) == 2


def test_a_removed_result_is_an_error_and_never_none(cluster: LocalCluster, client: Client) -> None:
    job = client.map(abs, [-1]).wait(60)
    future = client.submit(os.urandom, MIB // 2)  # A small value would be sent along by the client.
    future.result(60)
    failed = client.command(["false"]).wait(60)
    dependent = client.command(["true"], after=[failed]).wait(60)
    client.remove_jobs(*(each for each in client.jobs(all=True) if each.id != failed.id))

    assert client.retry(failed) == [failed.id]
    with pytest.raises(Rejected, match="cannot run again"):
        client.retry(dependent)
    with pytest.raises(DepalmaError, match="whose result was removed"):
        client.submit(repr, future).result(60)
    assert client.job(job.id).wait(60).state == "succeeded"
    with cluster.client() as other, pytest.raises(DepalmaError, match="removed"):
        list(other.job(job.id).results())


def test_superseded_versions_go_at_once_except_the_one_that_is_being_fetched(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Call
) -> None:
    go_on = tmp_path / "go-on"

    def train(_: None) -> None:
        for _epoch in range(12):
            Path(os.environ["DEPALMA_CHECKPOINT"], "state").write_bytes(os.urandom(2 * MIB))
            depalma.checkpoint()
            while not go_on.exists():
                time.sleep(0.02)

    before = on_any_machine(cluster)
    job = client.map(train, [None], checkpoint="ckpt")
    first = wait_until(lambda: job.view().checkpoint).digest
    manifest = client._run(blobs.manifest(first))

    def fetch(numbers: range) -> None:
        client._run(blobs.download_chunks(manifest, numbers, lambda *_: None))  # This verifies each chunk.

    def has_ended_during_the_download() -> bool:
        fetch(range(1))
        return job.view().state in FINAL_STATES

    go_on.touch()
    wait_until(has_ended_during_the_download)

    assert (job.view().state, job.view().checkpoint.version) == ("succeeded", 12)
    fetch(range(len(manifest)))
    wait_until(lambda: on_any_machine(cluster) - before - {first}, lambda versions: len(versions) == 2)


def test_a_cache_in_a_home_is_counted_while_its_task_runs_and_evicted_afterwards(
    cluster: LocalCluster, ann: Client, wait_until: Call
) -> None:
    write = writes("~/.cache/models/weights", BUDGET_MIB + 1, "sleep 600")[-1]
    job = ann.command(["sh", "-c", f"mkdir -p ~/.cache/models; {write}"], on_host="h1")
    wait_until(lambda: any(user.home_bytes > BUDGET_MIB * MIB for user in ann.storage().users))
    cache = cluster.directory / "h1/people/ann/home/.cache/models"
    assert cache.exists()

    job.cancel()

    wait_until(lambda: not cache.exists())


def test_a_host_that_was_down_during_rm_deletes_the_left_files_when_it_is_back(
    cluster: LocalCluster, client: Client, wait_until: Call
) -> None:
    job = client.command(writes("left", 1), on_host="h2").wait(60)
    (left,) = cluster.directory.glob(f"h2/output/{job.id}/*.files")
    cluster.kill("h2", 15)

    client.remove_jobs(job)
    cluster.restart("h2")

    wait_until(lambda: not left.exists())


def test_blobs_of_any_size_leave_a_master_room_for_its_log(
    small_disk: Path, fresh_cluster: Call, wait_until: Call
) -> None:
    own = fresh_cluster(masters=1, agents=0, directory=small_disk / "cluster", settings={"master_data_bytes": 2**40})
    with own.client() as client:
        for size_bytes in (4 * MIB, MIB // 2, 20_000):
            with contextlib.suppress(DepalmaError):
                while True:
                    client._run(blobs.upload(os.urandom(size_bytes)))

        assert 0.9 * MIB < shutil.disk_usage(small_disk).free < 1.1 * MIB
        assert client.storage().master_room_bytes == 0
        jobs = [client.command(["echo", "x" * 2000]) for _ in range(50)]
        own.kill("m1")
        own.restart("m1")
        assert len(client.jobs(limit=100)) == len(jobs)
