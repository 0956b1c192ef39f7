"""Masters are lost with their disks, first one at a time and then all, and one command each brings the cluster back."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.shell import run
from chaos.waiting import wait_until
from depalma.master.backup.directory import BackupDirectory
from tests.chaos.test_cluster_over_ssh import Lab, lab

pytestmark = pytest.mark.timeout(900)


def ctl(made: Lab, *words: str, code: int = 0) -> str:
    """Returns all that a command over ssh printed."""
    argv = [sys.executable, "-m", "depalma.ctl", *words, "--offline", "-F", str(made.ssh.config), "-f", str(made.file)]
    done = subprocess.run(
        argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, env=made.environ
    )
    print(done.stdout)  # noqa: T201
    assert done.returncode == code, done.stdout
    return done.stdout


def kill(made: Lab, machine: str) -> None:
    def none_left() -> bool:
        pids = [pid for pid in made.pids_of(machine) if "sshd" not in made.command(pid)]
        run("kill", "-KILL", *pids, check=False)
        return not pids

    wait_until(none_left, within_s=60, what=f"the end of all on {machine}")


def lose(made: Lab, *machines: str) -> None:
    for machine in machines:
        kill(made, machine)
        for directory in ("state", ".local/state/depalma/clusters"):
            shutil.rmtree(made.ssh.home(machine) / directory)


def test_from_the_loss_of_one_master_to_the_loss_of_all(needs: Callable[..., None], tmp_path: Path) -> None:
    needs("sshd", "ssh", "ssh-keygen")
    for directory in (nas := tmp_path / "nas", environments := tmp_path / "environments"):
        directory.mkdir()
    settings = {"backup_dir": str(nas), "backup_every_s": 30, "lease_s": 15, "election_s": [1, 2]}
    settings |= {"max_blob_bytes": 2**21, "copies": 1}
    with lab("a b c d e", tmp_path, environments) as made:
        made.write({"m1": "a", "m2": "b", "m3": "c"}, {"h1": "e"}, **settings)
        made.ctl("init")
        ctl(made, "cluster", "up")
        data, go = os.urandom(500_000), tmp_path / "go"
        with made.client() as client:
            ended = client.submit(bytes, data)
            assert ended.result(120) == data
            large = os.urandom(3 * 2**20)  # It is too much for the masters, so only the host has it, and no backup.
            on_host = client.submit(bytes, large)
            assert on_host.result(120) == large
            # It fails if it ever runs twice at once.
            script = f"echo >> {tmp_path}/starts; until test -e {go}; do sleep 1; done"
            running = client.command(["flock", "-n", str(tmp_path / "lock"), "sh", "-c", script], survive_s=0).id

        # A damaged log, on a machine that stays.
        kill(made, "c")
        for file in (made.ssh.home("c") / "state/m3/raft").glob("*.s*"):
            file.write_bytes(b"damaged" * 100)
        assert "the log there is kept in" in ctl(made, "master", "replace", "m3")

        # A machine that is gone.
        lose(made, "b")
        made.write({"m1": "a", "m4": "d", "m3": "c"}, {"h1": "e"}, **settings)
        assert "m1, m3, m4" in ctl(made, "master", "replace", "m2")

        # The two new ones are a majority, have everything, and save it.
        lose(made, "a")
        with made.client() as client:
            assert list(client.job(ended.job_id).results(120)) == [data]
        copy = BackupDirectory(nas / "lab-m4")
        wait_until(lambda: copy.root.exists() and any(m.blobs for m in copy.manifests()), within_s=200, what="a copy")
        assert "lose nothing" in ctl(made, "cluster", "restore", str(nas), code=5)

        # All masters and the secrets; the agent still runs, and the new master is elsewhere.
        lose(made, "c", "d")
        token, starts = (made.secrets / "token").read_text(), (tmp_path / "starts").read_text()
        shutil.rmtree(made.secrets)
        made.write({"n1": "b"}, {"h1": "e"}, **settings)
        assert "1 task that ran will run again" in ctl(made, "cluster", "restore", str(nas))
        assert (made.secrets / "token").read_text() == token
        wait_until(lambda: (tmp_path / "starts").read_text() != starts, within_s=120, what="the task again")
        go.touch()
        with made.client() as client:
            assert client.job(running).wait(120).exit_code == 0
            assert list(client.job(on_host.job_id).results(120)) == [large]
            assert list(client.job(ended.job_id).results(120)) == [data]
        assert {"m4"} <= {row["master"] for row in json.loads(made.use("snapshot", "ls", str(nas), "-o", "json"))}
        assert "Checksums" in made.use("snapshot", "inspect", str(copy.root))
        wait_until(lambda: f"old, of n1 ({nas})" in made.use("doctor"), within_s=200, what="the age of a new copy")
        made.ctl("down")


def test_no_restore_begins_at_the_job_number_of_another(needs: Callable[..., None], tmp_path: Path) -> None:
    needs("sshd", "ssh", "ssh-keygen")
    (environments := tmp_path / "environments").mkdir()
    saved = str(tmp_path / "saved.snap")
    with lab("a", tmp_path, environments) as made:
        made.write({"m1": "a"}, {}, lease_s=5.0)
        made.ctl("init")
        made.ctl("up", "--offline")
        made.use("submit", "--readers", "all", "--", "true")
        made.use("snapshot", "save", saved)
        said = ctl(made, "cluster", "restore", saved, "--force")
        assert "begin with 1000001" in said
        assert "had --readers all" in said

        (made.secrets / "restores.json").unlink()
        assert "begin with 2000001" in ctl(made, "cluster", "restore", saved, "--force")

        made.ctl("down")
        shutil.rmtree(made.ssh.home("a") / "state")
        assert "begin with 3000001" in ctl(made, "cluster", "restore", saved)
        made.ctl("down")
