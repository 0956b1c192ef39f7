"""The backups of every release are restored whole, and work goes on from them."""

from __future__ import annotations

import json
import shutil
import tarfile
from pathlib import Path

import pytest

from depalma import Client
from depalma.deploy.local.forked_daemons import DaemonForkServer
from depalma.master.backup.choice import choose
from depalma.master.backup.errors import Damaged
from depalma.master.backup.snapshot_inspection import inspect
from tests.compat.answers import FINAL, answer, differences, settled
from tests.compat.command_surface import run
from tests.compat.packing import BACKUPS, unpack
from tests.compat.releases import COMMITS, stored_by
from tests.compat.stored_cluster import CLUSTER_FILE, MASTERS, StoredCluster, alone

#: 0.1 made no backups by itself.
CASES = [
    (name, kind) for name in COMMITS for kind in ("saved.snap", "automatic") if (name, kind) != ("0.1", "automatic")
]


def lasting_reads(reads: dict, *, has_archive: bool) -> dict:
    """Returns the recorded answers that no restore changes: those about ended jobs, and the code log."""
    jobs = reads["/v1/jobs?all=1&limit=1000"]["body"]["jobs"]
    ended = [job for job in jobs if job["state"] in FINAL and (has_archive or not job["archived"])]
    starts = [
        "/v1/code/1",
        *(start for job in ended for start in (f"/v1/jobs/{job['id']}/t", f"/v1/tasks/{job['id']}.")),
    ]
    chosen = [path for path in reads if path.startswith(tuple(starts)) and not path.endswith(("/explain", "/hosts"))]
    return {path: reads[path] for path in (*chosen, "/v1/code")}


@pytest.mark.timeout(240)
@pytest.mark.parametrize(("name", "kind"), CASES)
def test_a_backup_is_restored(name: str, kind: str, tmp_path: Path, fork_server: DaemonForkServer) -> None:
    reads = json.loads((stored_by(name) / "expected.json").read_text())["reads"]
    ids = {job["name"]: job["id"] for job in reads["/v1/jobs?all=1&limit=1000"]["body"]["jobs"]}
    unpack(stored_by(name), "journal", tmp_path)
    for master in MASTERS:
        shutil.rmtree(tmp_path / master)
    with tarfile.open(stored_by(name) / BACKUPS) as archive:
        archive.extractall(tmp_path)
    file = tmp_path / CLUSTER_FILE
    config = json.loads(file.read_text())
    masters = [master | {"dir": str(tmp_path / master["id"])} for master in config["masters"]]
    file.write_text(json.dumps(config | {"masters": masters}))

    for words in (["cluster", "init", "--renew"], ["snapshot", "restore", str(tmp_path / kind)]):
        code, said = run([*words, "-f", str(file)])
        assert code == 0, said

    with alone(), StoredCluster(tmp_path, fork_server) as cluster:
        cluster.start(*MASTERS, "h2")
        expected = lasting_reads(reads, has_archive=kind == "automatic")
        assert len(expected) > 20
        for path, before in expected.items():
            assert list(differences(settled(path, before), answer(cluster, path), path)) == []
        with Client(cluster.urls, token_file=tmp_path / "secrets" / "token") as client:
            assert list(client.job(ids["queued-call"]).wait(60).results()) == [3]
            if "stored-value" in ids:  # Its argument is an attachment, which only the backup has.
                client.job(ids["stored-value"]).release()
                assert list(client.job(ids["stored-value"]).wait(60).results()) == [2_000]


@pytest.mark.parametrize("name", COMMITS)
def test_a_saved_file_is_whole_and_is_refused_once_it_is_cut_or_changed(name: str, tmp_path: Path) -> None:
    with tarfile.open(stored_by(name) / BACKUPS) as archive:
        archive.extract("saved.snap", tmp_path, filter="data")
    file = tmp_path / "saved.snap"
    whole, choice = file.read_bytes(), choose(file, "", pytest.fail)
    found = inspect(choice.snapshot, choice.blobs)
    assert found.blobs_included >= found.blobs_named > 0
    assert found.blobs_missing == ()

    cut = (whole[:size] for size in (choice.snapshot.size_bytes - 1, choice.snapshot.size_bytes + 1, len(whole) - 40))
    # The digest of a chunked blob is not that of its bytes, so it has a check of its own.
    kinds = {blob.manifest is None: blob for blob in choice.blobs.values() if blob.data.size_bytes}
    places = [span.offset for blob in kinds.values() for span in blob if span]
    changed = (whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in places)
    for data in (*cut, *changed):
        file.write_bytes(data)
        with pytest.raises(Damaged, match=r"saved\.snap is damaged"):
            choose(file, "", pytest.fail)
