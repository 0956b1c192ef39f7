"""Data sets keep to a host's budget, survive full disks, and give their space back."""

from __future__ import annotations

import os
import random
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.agent.scratch.checkpoint_directory import CheckpointDirectory
from depalma.errors import CheckpointFailed, DepalmaError
from tests.support.directories import contents_of, write_files
from tests.system.calm import START_S, STEADY

MIB = 2**20
Call = Callable[..., Any]
noise = random.Random(2).randbytes


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster], wait_until: Call) -> Iterator[LocalCluster]:
    settings = {**STEADY, "host_data_bytes": 10 * MIB, "blob_grace_s": 60, "history_jobs": 1}
    with start_cluster(masters=1, agents=3, slots=2, settings=settings, start_s=START_S) as made:
        yield made


@pytest.fixture(autouse=True)
def _own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.fixture
def mount_small_disk() -> Iterator[Callable[[Path], None]]:
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    mounted = []

    def mount(directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", directory], check=True)
        mounted.append(directory)

    yield mount
    for directory in mounted:
        subprocess.run(["umount", "-l", directory], check=True)


def stored_bytes(machine: Path) -> int:
    """Counts hard links once."""
    listed = subprocess.run(["du", "-sbc", machine / "blobs", machine / "trees"], capture_output=True, check=False)
    return int(listed.stdout.split()[-2])


def add(client: Client, name: str, parent: Path, size_bytes: int) -> Path:
    source = write_files(parent / name, {"large": noise(size_bytes), "small": b"1"})
    client.add_data(name, source)
    return source


def check_on_host(client: Client, source: Path, **options: Any) -> None:
    list(client.command(["diff", "-r", str(source), source.name], data=source.name, **options).wait(60).results())


def test_hosts_whose_disks_are_full_give_the_task_to_another(
    cluster: LocalCluster, client: Client, tmp_path: Path, mount_small_disk: Call, wait_until: Call
) -> None:
    for host in ("h2", "h3"):
        mount_small_disk(cluster.directory / host / "trees")
        client.set_host(host, labels={"disk": "small"})

    check_on_host(client, add(client, "big", tmp_path, 3 * MIB), prefer=["disk=small"])

    assert "data set big: [Errno 28] No space left" in cluster.log("h2")
    wait_until(lambda: not list(cluster.directory.glob("h2/trees/*/*")))


def test_a_job_whose_data_fits_on_no_host_fails_and_says_why(
    cluster: LocalCluster, client: Client, tmp_path: Path, mount_small_disk: Call
) -> None:
    mount_small_disk(cluster.directory / "h2" / "trees")
    for cached in cluster.directory.glob("h3/blobs/cache/*"):
        cached.unlink()  # hidden by the mount, it would be forgotten, and stay for ever
    mount_small_disk(cluster.directory / "h3" / "blobs" / "cache")
    for host in ("h2", "h3"):
        client.set_host(host, labels={"disk": "small"})
    add(client, "huge", tmp_path, 3 * MIB)

    job = client.command(["true"], data="huge", labels=["disk=small"], array="0-5")
    job.wait(120)

    assert job.view().state == "failed"
    with pytest.raises(DepalmaError, match=r"its data fits on no host \(tried: h2, h3\).*data set huge"):
        list(job.results())


def test_a_download_to_a_full_disk_fails_and_can_be_resumed(
    client: Client, tmp_path: Path, mount_small_disk: Call
) -> None:
    source, disk = add(client, "big", tmp_path, 3 * MIB), tmp_path / "disk"
    mount_small_disk(disk)
    with pytest.raises(OSError, match="No space left"):
        client.get_data("big", disk)
    assert not (disk / "large").exists()

    subprocess.run(["mount", "-o", "remount,size=4m", disk], check=True)

    assert contents_of(client.get_data("big", disk)) == contents_of(source)


def test_a_host_evicts_only_data_sets_that_no_task_uses(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Call
) -> None:
    used, *others = (add(client, name, tmp_path, 4 * MIB) for name in ("used", "second", "third"))
    line = f"touch {tmp_path}/runs; until test -e {tmp_path}/go; do sleep 0.1; done; diff -r used {used}"
    running = client.command(["sh", "-c", line], data="used", on_host="h1")
    wait_until((tmp_path / "runs").exists)

    for source in (*others, others[0]):
        check_on_host(client, source, on_host="h1")
        wait_until(lambda: stored_bytes(cluster.directory / "h1") < 10 * MIB)

    (tmp_path / "go").touch()
    list(running.wait(60).results())


def test_a_new_version_is_built_from_the_unpacked_files_of_the_last(
    cluster: LocalCluster, client: Client, tmp_path: Path
) -> None:
    source = add(client, "tight", tmp_path, 6 * MIB)
    check_on_host(client, source, on_host="h1")  # the budget has no room for the blob as well
    client.add_data("tight", write_files(source, {"small": b"2"}))
    (tree,) = (data.tree for data in client.data_sets() if data.name == "tight")
    (only_copy,) = cluster.directory.glob(f"m1/blobs/*/{tree.digest}")
    before = only_copy.stat()
    with only_copy.open("r+b") as file:
        file.write(bytes(6 * MIB))  # so the large file cannot come from the master
    os.utime(only_copy, ns=(before.st_atime_ns, before.st_mtime_ns))

    check_on_host(client, source, on_host="h1")


def test_disk_use_returns_when_data_sets_are_removed_and_their_jobs_forgotten(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Call
) -> None:
    check_on_host(client, add(client, "doomed", tmp_path, 2 * MIB), on_host="h1")
    kept = add(client, "kept", tmp_path, 10_000)
    held = client.command(["diff", "-r", str(kept), "kept"], data="kept", hold=True)
    for data in client.data_sets():
        client.remove_data(data.name)
    listed = add(client, "listed", tmp_path, 10_000)
    client.command(["true"]).wait(60)  # the one finished job that is kept

    machines = [cluster.directory / name for name in ("m1", "h1", "h2", "h3")]
    wait_until(lambda: [stored_bytes(machine) for machine in machines], lambda used: sum(used) < MIB, timeout_s=240)

    held.release()
    list(held.wait(60).results())
    check_on_host(client, listed)


def test_a_checkpoint_is_refused_before_its_archive_fills_the_disk(tmp_path: Path, mount_small_disk: Call) -> None:
    mount_small_disk(tmp_path / "disk")
    write_files(tmp_path / "state", {"weights": os.urandom(3 << 20)})
    directory = CheckpointDirectory(str(tmp_path), "state")

    with pytest.raises(CheckpointFailed, match="free to pack it"):
        directory.pack(directory.survey(), {}, tmp_path / "disk/archive", known={})

    assert os.listdir(tmp_path / "disk") == []
