"""A saved file brings back a whole cluster, or becomes a new one of another size."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.deploy.local.directory import free_ports
from depalma.master.backup.choice import backups_in, find


def ctl(*words: str) -> str:
    """Returns what depalmactl printed; fails with what it said when it did not end well."""
    done = subprocess.run(
        [sys.executable, "-m", "depalma.ctl", *words], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def listens(port: int) -> bool:
    with socket.socket() as made:
        return made.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.timeout(180)
def test_jobs_live_on_in_a_cluster_that_is_restored_from_a_snapshot(
    start_cluster, tmp_path: Path, wait_until: Callable[..., Any]
) -> None:
    saved = tmp_path / "saved.snap"
    with start_cluster(masters=3, agents=1, directory=tmp_path / "old") as cluster, cluster.client() as client:
        done = client.command(["true"], name="done").wait(60)
        assert done.exit_code == 0
        target = ["--masters", ",".join(cluster.masters), "--token-file", str(cluster.token_file)]
        ctl(*target, "submit", "--hold", "--name", "waiting", "--", "true")
        ctl(*target, "snapshot", "save", str(saved))
    assert "Jobs        2: 1 held, 1 succeeded" in ctl("snapshot", "inspect", str(saved))

    port, raft_port = free_ports(2)
    config = tmp_path / "new.yaml"
    one = f"{{id: a, host: 127.0.0.1, port: {port}, raft_port: {raft_port}, dir: {tmp_path}/a}}"
    config.write_text(f"cluster: new\nmasters: [{one}]\n")
    ctl("cluster", "init", "-f", str(config))
    ctl("snapshot", "restore", str(saved), "-f", str(config))
    with (tmp_path / "log").open("wb") as log:
        master = subprocess.Popen(
            [sys.executable, "-m", "depalma.master", "--config", str(config), "--id", "a"], stderr=log
        )
    try:
        token = str(tmp_path / "secrets" / "token")
        url = f"http://127.0.0.1:{port}"
        wait_until(lambda: listens(port), timeout_s=60)  # depalmactl soon gives up where nobody listens
        jobs = ctl("--masters", url, "--token-file", token, "--timeout", "60", "jobs", "--all", "-o", "jsonl")
    finally:
        master.terminate()
        master.wait(60)
    names = {line.split('"name":"')[1].split('"')[0] for line in jobs.splitlines()}
    assert names == {"done", "waiting"}
    assert master.returncode == 0


def test_a_damaged_snapshot_is_refused_by_name(tmp_path: Path) -> None:
    bad = tmp_path / "bad.snap"
    bad.write_bytes(b"no snapshot at all" * 10)
    done = subprocess.run(
        [sys.executable, "-m", "depalma.ctl", "snapshot", "inspect", str(bad)],
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 1
    assert str(bad) in done.stderr


@pytest.mark.long
@pytest.mark.timeout(300)
def test_restores_reopen_nothing_and_use_no_number_twice(start_cluster, tmp_path: Path) -> None:
    lab, saved = tmp_path / "lab", str(tmp_path / "saved.snap")
    restore = ["snapshot", "restore", saved, "-f", str(lab / "cluster.yaml")]
    with start_cluster(masters=1, agents=1, directory=lab) as cluster, cluster.client() as client:
        client.command(["true"], hold=True, readers=["all"])
        ctl("--masters", cluster.masters[0], "--token-file", cluster.token_file, "snapshot", "save", saved)

    def new_job() -> int:
        with start_cluster(masters=1, agents=1, directory=lab) as cluster, cluster.client() as client:
            assert client.job(1).view().readers == ()
            return client.command(["true"], hold=True).id

    shutil.rmtree(lab / "m1")
    (closed,) = json.loads(ctl(*restore, "-o", "json"))["closed"]
    assert (closed["name"], closed["readers"]) == ("1", ["all"])
    assert new_job() == 1_000_001

    (lab / "secrets/restores.json").unlink()  # Only the state knows of the first restore.
    ctl(*restore, "--force")
    assert new_job() == 2_000_001

    shutil.rmtree(lab / "m1")  # Only the record beside the secrets knows of the second.
    ctl(*restore)
    assert new_job() == 3_000_001

    # Three masters that are prepared one by one, of which only m1 has a past.
    ports = iter(free_ports(6))
    masters = [
        {"id": name, "host": "127.0.0.1", "port": next(ports), "raft_port": next(ports), "dir": str(lab / name)}
        for name in ("m1", "m2", "m3")
    ]
    (lab / "cluster.yaml").write_text(json.dumps({"cluster": "lab", "masters": masters}))
    with pytest.raises(AssertionError, match="Prepare every master with --above 3000001"):
        ctl(*restore, "--force", "--id", "m1")
    results = [ctl(*restore, "--force", "--id", one["id"], "--above", "3000001", "-o", "json") for one in masters]
    assert {json.loads(result)["next_job"] for result in results} == {4_000_001}
    assert len({file.read_bytes() for file in lab.glob("m?/raft/*.snap")}) == 1


def first_term(cluster: LocalCluster) -> tuple[int, str, float]:
    """Returns the oldest term in the history of a cluster, with its leader and its beginning."""
    headers = {"Authorization": f"Bearer {Path(cluster.token_file).read_text().strip()}"}
    request = urllib.request.Request(f"{cluster.masters[0]}/v1/history/masters", headers=headers)
    with urllib.request.urlopen(request, timeout=60) as answer:
        term = json.load(answer)["terms"][-1]
    return term["term"], term["leader"], term["since"]


@pytest.mark.long
@pytest.mark.timeout(400)
def test_a_saved_file_alone_brings_back_the_whole_cluster(fresh_cluster, tmp_path: Path, wait_until) -> None:
    cluster = fresh_cluster(masters=3, agents=1, settings={"history_jobs": 2, "backup_every_s": 0})
    lab, masters, saved = cluster.directory, ("m1", "m2", "m3"), tmp_path / "lab.snap"
    (tmp_path / "images").mkdir()
    (tmp_path / "images/all").write_bytes(images := os.urandom(3 << 20))
    with cluster.client() as client:
        ada = client.add_user("ada", role="admin").token
        client.add_data("images", tmp_path / "images")
        ended = [client.command(["true"]).wait(60).id for _ in range(5)]
        wait_until(lambda: client.job(ended[0]).view().archived, timeout_s=90)
        held = client.command(["true"], hold=True).id
        audit, term = client.audit(), first_term(cluster)

    save = ["--masters", ",".join(cluster.masters), "snapshot", "save", "--blobs"]
    (lab / "secrets/ada.token").write_text(ada)
    ctl("--token-file", str(lab / "secrets/ada.token"), *save, str(tmp_path / "ada.snap"))
    assert not find(tmp_path / "ada.snap", "", pytest.fail).secrets
    ctl("--token-file", cluster.token_file, *save, str(saved))
    assert saved.stat().st_mode & 0o777 == 0o600
    assert "ca.key" not in find(saved, "", pytest.fail).secrets

    for name in masters:
        cluster.kill(name)
    for name in (*masters, "secrets"):
        shutil.rmtree(lab / name)
    ctl("snapshot", "restore", str(saved), "-f", str(lab / "cluster.yaml"))
    for name in masters:
        cluster.restart(name, wait_s=0)
    cluster.wait_ready(120)

    with Client(cluster.masters, token=ada) as client:
        assert client.job(ended[0]).view().archived
        assert {client.job(job).view().state for job in ended} == {"succeeded"}
        assert (client.get_data("images", tmp_path / "again") / "all").read_bytes() == images
        *earlier, by_ada, by_shared = client.audit()
        assert earlier == audit
        assert (by_ada.action, by_ada.person, by_shared.action) == ("snapshot.save", "ada", "snapshot.save")
        assert first_term(cluster) == term
    with cluster.client() as client:
        client.job(held).release()
        assert client.job(held).wait(120).state == "succeeded", "the agent has come back by itself"


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_restore_of_a_saved_file_keeps_what_the_backups_know_to_be_revoked(fresh_cluster, tmp_path, wait_until):
    (nas := tmp_path / "nas").mkdir()
    cluster = fresh_cluster(masters=1, agents=0, settings={"backup_every_s": 2, "backup_dir": str(nas)})
    saved = tmp_path / "lab.snap"
    with cluster.client() as client:
        client.add_user("ada")
        ctl("--masters", cluster.masters[0], "--token-file", cluster.token_file, "snapshot", "save", str(saved))
        client.revoke_tokens("ada")
        client.add_user("bob")
    wait_until(lambda: any(nas.glob("*/*.backup")), timeout_s=120)
    wait_until(lambda: len(backups_in(nas, print)[0][1].access.people) == 2, timeout_s=120)
    cluster.kill("m1")
    (cluster.directory / "m1").rename(tmp_path / "lost")

    ctl("snapshot", "restore", str(saved), "-f", str(cluster.directory / "cluster.yaml"))
    cluster.restart("m1")

    with cluster.client() as client:
        assert {user.name: len(user.tokens) for user in client.users()} == {"ada": 0, "bob": 1}


@pytest.mark.long
@pytest.mark.timeout(300)
def test_an_unreadable_archive_fails_a_save_and_replaces_no_file(fresh_cluster, tmp_path: Path) -> None:
    cluster, saved = fresh_cluster(masters=1, agents=0), tmp_path / "lab.snap"
    save = ["--masters", cluster.masters[0], "--token-file", cluster.token_file, "snapshot", "save", "--force"]
    ctl(*save, str(saved))
    whole = saved.read_bytes()
    for file in (cluster.directory / "m1").glob("jobs.sqlite*"):
        file.unlink()
    (cluster.directory / "m1/jobs.sqlite").mkdir()  # The master would replace a damaged file by itself.

    with pytest.raises(AssertionError, match=r"lab\.snap\.failed lacks the latest archived jobs"):
        ctl(*save, str(saved))

    assert saved.read_bytes() == whole
    assert "Checksums" in ctl("snapshot", "inspect", f"{saved}.failed")


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_file_of_a_recovery_gives_the_other_masters_the_same_state(fresh_cluster, tmp_path: Path) -> None:
    cluster = fresh_cluster(masters=3, agents=1)
    lab, masters = cluster.directory, ["m1", "m2", "m3"]
    (tmp_path / "images").mkdir()
    (tmp_path / "images/all").write_bytes(os.urandom(3 << 20))
    with cluster.client() as client:
        client.add_user("ada")
        client.add_data("images", tmp_path / "images")
        client.command(["true"], hold=True, readers=["ada"])
    survivor = cluster.leader()
    for name in masters:
        cluster.kill(name)
    masters.remove(survivor)

    file = ["-f", str(lab / "cluster.yaml"), "-o", "json"]
    saved = json.loads(ctl("master", "recover", "--force", "--id", survivor, *file))["saved"]
    for name in masters:
        shutil.rmtree(lab / name)
        (prepared,) = json.loads(ctl("snapshot", "restore", saved, "--id", name, *file))["masters"]
        assert prepared["blobs_missing"] == []

    assert Path(saved).stat().st_mode & 0o777 == 0o600
    first_states = [file.read_bytes() for file in lab.glob("m?/raft/*.snap")]
    assert first_states == first_states[:1] * 3
