"""Old results stay until a real store is full, and then the oldest make room, also under a new leader."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.errors import DepalmaError
from tests.support.directories import write_files
from tests.system.calm import START_S, STEADY
from tests.system.conftest import Ctl

MIB = 2**20
Call = Callable[..., Any]
#: While a file `past` lies beside this module, the daemons live 40 days ago.
CLOCK = """
import os, time
real_time, flag = time.time, os.path.join(os.path.dirname(__file__), "past")
time.time = lambda: real_time() - 40 * 86_400 * os.path.exists(flag)
"""


@pytest.fixture(scope="module")
def clock(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_files(tmp_path_factory.mktemp("clock"), {"sitecustomize.py": CLOCK.encode()})


@contextlib.contextmanager
def long_ago(clock: Path) -> Iterator[None]:
    (clock / "past").touch()
    try:
        yield
    finally:
        (clock / "past").unlink()


@pytest.fixture(scope="module")
def cluster(clock: Path, wait_until: Call) -> Iterator[LocalCluster]:
    """The masters have room for three models, and so have the hosts."""
    settings = {**STEADY, "master_data_bytes": 7 * MIB, "host_data_bytes": 7 * MIB}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(clock), prepend=os.pathsep)
        with LocalCluster(masters=3, agents=2, slots=2, settings=settings, start_s=START_S) as made:
            yield made


@pytest.fixture(autouse=True)
def _empty_store(client: Client, wait_until: Call, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    if jobs := [job.id for job in client.jobs(all=True)]:
        client.remove_jobs(*jobs)
    wait_until(client.storage, lambda store: not store.master_bytes and not any(one.kept_bytes for one in store.hosts))


def train(client: Client, size_bytes: int = 2 * MIB, **options: Any) -> int:
    job = client.command(["sh", "-c", f"head -c {size_bytes} /dev/urandom >model"], outputs=["model"], **options)
    assert job.wait(60).view().state == "succeeded"
    return job.id


def gone(client: Client, jobs: list[int]) -> list[int]:
    return [job for job in jobs if client.job(job).view().archived]


def noise(directory: Path, mebibytes: int) -> Path:
    return write_files(directory / str(mebibytes), {"file": os.urandom(mebibytes * MIB)})


def test_old_results_count_towards_a_quota_only_if_they_are_kept(
    cluster: LocalCluster, client: Client, ctl: Ctl, clock: Path, tmp_path: Path
) -> None:
    with long_ago(clock):
        jobs = [train(client, user=user) for user in ("bob", "ann", "ann", "ann")]
        jobs.append(train(client, user="ann", inputs=[f"job:{jobs[3]}=before"]))
    of_bob, first, second, _, with_source = jobs
    ctl("order", "quota", "user", "ann", "storage=3M")
    with cluster.client(token=client.add_user("ann").token) as ann:
        assert ann.command(["true"]).wait(60).state == "succeeded"
        assert gone(client, jobs) == []
        usage = ctl("usage", "--users").stderr
        assert "MiB of old results that count towards no quota" in usage
        assert f"room is needed: job {first} " in usage
        with pytest.raises(DepalmaError, match="not yours"):
            ann.set_jobs(of_bob, keep=True)
        for too_much in ([first, second], [with_source]):
            with pytest.raises(DepalmaError, match="kept jobs of ann would take 4"):
                ann.set_jobs(*too_much, keep=True)

        ann.set_jobs(first, keep=True)
        with pytest.raises(DepalmaError, match="cannot be uploaded") as refusal:
            ann.add_data("more", noise(tmp_path, 2))
        assert re.findall(r"depalmactl rm (\d+)", str(refusal.value)) == [str(first)]

        ann.set_jobs(first, keep=False)
        ann.add_data("more", noise(tmp_path, 2))
        assert gone(client, jobs) == []
        ann.remove_data("more")


def test_an_old_source_counts_only_for_the_user_who_keeps_it(
    cluster: LocalCluster, client: Client, ctl: Ctl, clock: Path
) -> None:
    with long_ago(clock):
        source = f"job:{train(client, user='cy')}"
    ctl("order", "quota", "user", "cy", "storage=1M")
    with cluster.client(token=client.add_user("cy").token) as cy:
        with pytest.raises(DepalmaError, match="kept jobs of cy would take 2"):
            cy.command(["true"], inputs=source, keep=True)
        keeper = client.command(["true"], inputs=source, keep=True, user="dan").wait(60)
        ctl("order", "quota", "user", "dan", "storage=1M")

        assert cy.command(["true"]).wait(60).state == "succeeded"
        with pytest.raises(DepalmaError, match=f"depalmactl rm {keeper.id}"):
            client.command(["true"], user="dan")


def test_nobody_may_fill_the_store_because_the_others_have_only_old_results(
    cluster: LocalCluster, client: Client, clock: Path, tmp_path: Path, wait_until: Call
) -> None:
    with long_ago(clock):
        train(client, user="bob")
    with cluster.client(token=client.add_user("eve").token) as eve:
        wait_until(client.storage, lambda store: any(user.old_bytes for user in store.users))
        with pytest.raises(DepalmaError, match="may take half"):
            eve.add_data("greedy", noise(tmp_path, 6))


def test_small_old_results_take_at_most_a_quarter_of_the_disk(
    small_disk: Path, fresh_cluster: Call, clock: Path, wait_until: Call
) -> None:
    no_archive = {"archive_days": 0}  # It would pause on so small a disk.
    settings = {**STEADY, **no_archive, "master_data_bytes": 1, "host_data_bytes": 1}
    own = fresh_cluster(masters=1, agents=1, directory=small_disk / "cluster", settings=settings)
    with own.client() as client:
        three_mib = partial(train, client, size_bytes=MIB * 3 // 4, array=4)
        with long_ago(clock):
            jobs = [three_mib() for _ in range(3)]
        wait_until(client.storage, lambda store: [job.id for job in store.next_to_go] == jobs)

        with long_ago(clock):
            jobs.append(three_mib())
        assert wait_until(lambda: set(jobs) - {job.id for job in client.jobs(all=True)}) == {jobs[0]}


def test_the_upload_for_a_job_spares_the_old_job_that_it_needs(
    client: Client, ctl: Ctl, clock: Path, tmp_path: Path
) -> None:
    def new_file() -> str:
        return f"{noise(tmp_path, 2)}/file=file"

    with long_ago(clock):
        jobs = [train(client) for _ in range(5)]
        client.add_data("filler", noise(tmp_path, 2))
    assert client.command(["test", "-s", "model"], inputs=[f"job:{jobs[0]}", new_file()]).wait(60).state == "succeeded"
    assert gone(client, jobs) == [jobs[1]]
    ctl("run", "--input", f"job:{jobs[2]}", "--input", new_file(), "--", "test", "-s", "model")
    assert gone(client, jobs) == [jobs[1], jobs[3]]
    assert "store is full" in ctl("submit", "--like", str(jobs[4]), "--input", new_file(), code=None).stderr
    assert gone(client, jobs) == [jobs[1], jobs[3]]
    client.remove_data("filler")


def test_too_many_tasks_cannot_be_kept(client: Client) -> None:
    with pytest.raises(DepalmaError, match="at most 10,000 jobs with 100,000 tasks"):
        client.command(["true"], array=100_001, hold=True, keep=True)


def test_the_oldest_results_make_room_in_a_full_store(
    cluster: LocalCluster, client: Client, ctl: Ctl, clock: Path, tmp_path: Path, wait_until: Call
) -> None:
    with long_ago(clock):
        jobs = [train(client, keep=True), *(train(client) for _ in range(5))]
    ctl("set", str(jobs[1]), "--keep")
    assert "outputs: until you remove the job" in ctl("show", str(jobs[1])).stdout
    assert "outputs: while the store has room" in ctl("show", str(jobs[2])).stdout
    assert f"room is needed: job {jobs[2]} " in ctl("doctor", code=None).stdout
    assert f"room is needed: job {jobs[2]} " in ctl("usage").stderr
    with pytest.raises(DepalmaError, match="too much for the masters"):
        client.add_data("never", noise(tmp_path, 8))
    assert gone(client, jobs) == []

    jobs.append(train(client))
    assert gone(client, jobs) == jobs[2:3], "on the masters"
    # A leader counts the budget by its own files, and the third master gets its copies a moment later.
    wait_until(lambda: len(list(cluster.directory.glob("m?/blobs/chunked/" + "?" * 64))) == 3 * 3)
    first_leader = cluster.leader()
    cluster.kill(first_leader)
    jobs.append(train(client))
    assert gone(client, jobs) == jobs[2:4], "on the hosts"
    assert "the store needed room" in ctl("events", "--kind", "job.expired").stdout
    assert "--kind job.expired" in ctl("result", str(jobs[3]), "--output", "no", code=None).stderr
    assert "cannot be kept any more" in ctl("set", str(jobs[3]), "--keep", code=None).stderr
    with pytest.raises(DepalmaError, match="the store is full"):
        client.add_data("more-than-is-old", noise(tmp_path, 6))
    assert gone(client, jobs) == jobs[2:4]

    ctl("set", str(jobs[1]), "--no-keep")
    client.add_data("fits", noise(tmp_path, 2))
    assert gone(client, jobs) == jobs[1:4]

    cluster.kill("h2")
    wait_until(client.storage, lambda store: len(store.hosts) == 1)
    with pytest.raises(DepalmaError, match="the store is full"):
        client.add_data("needs-both-hosts", noise(tmp_path, 3))
    assert gone(client, jobs) == jobs[1:4]
    for job in (jobs[0], jobs[4]):
        ctl("result", str(job), "--output", str(tmp_path / f"job-{job}"))
        assert (tmp_path / f"job-{job}/model").stat().st_size == 2 * MIB

    # A model that was just read stays on its disks for a while. No second job goes for that, whoever leads.
    cluster.restart(first_leader)
    cluster.restart("h2")
    late = noise(tmp_path, 2)

    def gone_after_upload() -> list[int]:
        wait_until(client.storage, lambda store: len(store.hosts) == 2)
        with pytest.raises(DepalmaError, match="the store is full"):
            client.add_data("late", late)
        return gone(client, jobs)

    ctl("result", str(jobs[4]), "--output", str(tmp_path / "again"))
    assert gone_after_upload() == jobs[1:5]
    cluster.kill(cluster.leader())
    assert gone_after_upload() == jobs[1:5]
