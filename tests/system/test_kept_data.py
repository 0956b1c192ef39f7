"""Backups have what only hosts have, and tasks and messages cope with the loss or the silence of such hosts."""

from __future__ import annotations

import hashlib
import os
import shutil
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from depalma import LocalCluster
from depalma.master.backup.directory import BackupDirectory
from depalma.master.backup.manifest import Manifest

pytestmark = [pytest.mark.timeout(300), pytest.mark.long]

MIB = 2**20
#: The masters take no blob of these tests, so each stays on two hosts.
SETTINGS = {"max_blob_bytes": 2 * MIB, "backup_every_s": 2}


@pytest.fixture
def cluster(fresh_cluster, request, tmp_path):
    (tmp_path / "nas").mkdir()
    settings = SETTINGS | {"backup_dir": str(tmp_path / "nas")}
    return fresh_cluster(
        **{"masters": 1, "agents": 2, "slots": 2, "settings": settings} | getattr(request, "param", {})
    )


def produce(client, size_bytes: int = 3 * MIB, **options):
    """Returns a finished job whose output is the file `o`."""
    return client.command(["sh", "-c", f"head -c {size_bytes} /dev/urandom >o"], outputs=["o"], **options).wait(120)


def backups(root: Path) -> list[Manifest]:
    """Returns the backups below a directory, newest first, while a worker may be rotating them."""
    while True:
        try:
            return [each for files in root.glob("*/files") for each in BackupDirectory(files.parent).manifests()]
        except FileNotFoundError:
            continue


def names_in(backup: Manifest) -> list[str]:
    """Returns the jobs whose data only hosts and this backup have."""
    return [owner.name for owner in backup.owners if owner not in backup.lacks]


def wipe(cluster: LocalCluster, *names: str) -> None:
    for name in names:
        cluster.kill(name)
    for name in names:  # A monitor may still write into the directory, which would make its deletion fail.
        (cluster.directory / name).rename(cluster.directory / f"lost-{name}")


@contextmanager
def frozen(cluster: LocalCluster, *names: str) -> Iterator[None]:
    pids = [each.pid for each in cluster.processes if each.id in names]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@contextmanager
def small_disk(directory: Path, size: str) -> Iterator[None]:
    if os.geteuid():
        pytest.skip("only root can mount")
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(directory)], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", str(directory)], check=True)


def contents(directory: Path) -> list[str]:
    return sorted(hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.rglob("*") if path.is_file())


@pytest.mark.parametrize(
    ("cluster", "source"), [({"masters": 3}, "m2/backups"), ({}, "nas"), ({}, "all.snap")], indirect=["cluster"]
)
def test_results_and_checkpoints_outlive_the_disks_of_all_machines(cluster, client, ctl, wait_until, tmp_path, source):
    made = produce(client)
    trained = client.command(["sh", "-c", f"head -c {3 * MIB} /dev/urandom >ck/w"], checkpoint="ck").wait(120)
    call = client.map(os.urandom, [3 * MIB]).wait(120)
    values = list(call.results())
    assert all(client.job(job.id).view().kept_on_hosts for job in (made, trained, call))

    def fetched(into: str) -> list[str]:
        ctl("result", str(made.id), "--output", f"{into}/o")
        ctl("result", str(trained.id), "--checkpoint", "--output", f"{into}/ck")
        return contents(tmp_path / into)

    before, masters = fetched("before"), [each.id for each in cluster.processes if each.role == "master"]
    root = tmp_path / "nas" if source == "nas" else cluster.directory / masters[len(masters) // 2]
    wait_until(lambda: backups(root), lambda found: found and len(names_in(found[0])) == 3, timeout_s=120)
    ctl("snapshot", "save", "--blobs", "all.snap")
    for name in masters:
        cluster.kill(name)
    if source == "m2/backups":
        shutil.copytree(cluster.directory / source, tmp_path / source)
    wipe(cluster, "h1", "h2")
    for name in masters:
        shutil.rmtree(cluster.directory / name)

    said = ctl("snapshot", "restore", source, "-f", str(cluster.directory / "cluster.yaml")).stderr
    for name in (*masters, "h1", "h2"):
        cluster.restart(name, wait_s=0)

    assert "warning" not in said
    assert list(client.job(call.id).results()) == values
    assert fetched("after") == before
    assert len(before) == 2


def test_a_backup_that_lacks_kept_data_fails_and_displaces_no_whole_one(cluster, client, ctl, wait_until, tmp_path):
    root = cluster.directory / "m1"
    with small_disk(tmp_path / "nas", "40m"):
        first = produce(client, 10 * MIB)
        wait_until(lambda: backups(tmp_path / "nas"), lambda found: found and names_in(found[0]), timeout_s=120)
        (blob,) = backups(root)[0].chunked_blobs.values()
        stored = (root / "backups/files" / blob.data).stat()

        kept = produce(client, 12 * MIB, keep=True)
        view = wait_until(lambda: client.masters()[0].backup, lambda view: view.copy_gap, timeout_s=120)
        assert view.copy_gap.text.endswith(f"lacks data of job {first.id}, because the disk has no room for it")
        assert (view.gap, view.problem, view.copy_problem) == (None, "", ""), "the kept job takes the room"
        assert (root / "backups/files" / blob.data).stat().st_mtime_ns == stored.st_mtime_ns, "it is fetched once"

        large = produce(client, 30 * MIB, keep=True)
        wait_until(lambda: f"kept job {large.id}" in client.masters()[0].backup.copy_problem, timeout_s=120)
        wait_until(lambda: sum(each.has_failed for each in backups(tmp_path / "nas")) >= 3, timeout_s=120)
        whole = next(each for each in backups(tmp_path / "nas") if not each.has_failed)
        assert names_in(whole) == [f"job {kept.id}"]
        assert f"failed  job {large.id}" in ctl("snapshot", "ls", "nas").stdout.replace("   ", "  ")
        assert f"lacks data of kept job {large.id}" in ctl("doctor", code=None).stdout
        assert "backup.failed" in ctl("events").stdout
        headers = {"Authorization": f"Bearer {Path(cluster.token_file).read_text().strip()}"}
        with urllib.request.urlopen(urllib.request.Request(f"{cluster.masters[0]}/metrics", headers=headers)) as answer:
            metrics = answer.read().decode()
        assert 'depalma_backup_failing{place="copy"} 1' in metrics
        assert 'depalma_backup_lacking_blobs{place="copy"} 2' in metrics


@pytest.mark.parametrize("cluster", [{"settings": SETTINGS | {"backup_every_s": 0}}], indirect=True)
def test_silent_and_wiped_holders_are_told_as_they_are(cluster, client, ctl, wait_until, tmp_path):
    for host in ("h1", "h2"):
        ctl("submit", "--on-host", host, "--survive", "10m", "sleep 300")
    job = produce(client, keep=True)
    ctl("snapshot", "save", "--blobs", "all.snap")
    whole = (tmp_path / "all.snap").read_bytes()

    with frozen(cluster, "h1"):
        ctl("result", str(job.id), "--output", "from-h2")
    with frozen(cluster, "h1", "h2"):
        said = ctl("result", str(job.id), "--output", "r", code=4).stderr
        assert "until a host that may have it answers again (h1, h2)" in said
        assert "no master" not in said
        said = ctl("snapshot", "save", "--blobs", "--force", "all.snap", code=1).stderr
        assert f"all.snap.failed lacks data of kept job {job.id}" in said
        assert "(h1, h2)" in said
    assert (tmp_path / "all.snap").read_bytes() == whole
    assert "Checksums" in ctl("snapshot", "inspect", "all.snap.failed").stdout

    ctl("cancel", "1", "2")
    wait_until(lambda: all(client.job(each).view().state == "cancelled" for each in (1, 2)))
    wipe(cluster, "h1", "h2")
    for host in ("h1", "h2"):
        cluster.restart(host, wait_s=0)
    wait_until(lambda: "the data is lost" in ctl("show", str(job.id)).stdout, timeout_s=120)
    assert "only on hosts" not in ctl("doctor", code=None).stdout
    ctl("set", str(job.id), "--no-keep")
    assert f"lacks data of job {job.id}" in ctl("snapshot", "save", "--blobs", "rest.snap").stderr


@pytest.mark.parametrize("cluster", [{"agents": 3}], indirect=True)
def test_a_task_whose_newest_version_is_lost_goes_on_from_the_one_before(cluster, client, ctl, wait_until, tmp_path):
    # The masters take the small first version, and have no room for the second.
    script = f"""
    if [ -e ck/step ]; then echo resumed from $(cat ck/step); exit; fi
    echo 1 >ck/step; depalmactl checkpoint
    echo 2 >ck/step; head -c {3 * MIB} /dev/urandom >ck/w; depalmactl checkpoint
    touch {tmp_path}/committed; sleep 300
    """
    job = ctl("submit", "--survive", "0", "--checkpoint", "ck", script).stdout.strip()
    wait_until((tmp_path / "committed").exists, timeout_s=120)
    (blob,) = client.job(int(job)).view().kept_on_hosts

    wipe(cluster, *blob.hosts)
    for host in blob.hosts:
        cluster.restart(host, wait_s=0)

    client.job(int(job)).wait(180)
    assert "resumed from 1" in ctl("logs", job).stdout
    shown = ctl("show", job).stdout
    assert "version 2 of its checkpoint was lost" in shown
    assert "Storage" not in shown
