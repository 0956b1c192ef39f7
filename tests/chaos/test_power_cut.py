"""What users are told after a power cut that loses unsynced writes, and after a restore."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos.lab.power import LabWithDisks
from chaos.mounts import MountedFileSystems
from chaos.network import Network
from chaos.waiting import wait_until
from depalma import Client

pytestmark = pytest.mark.timeout(400)

MIB = 1024 * 1024
MACHINES = ("m1", "h1", "h2", "h3")
#: The checkpoints and data sets of these tests are too large for the master, so two hosts have each.
SETTINGS = {"lease_s": 6.0, "max_blob_bytes": 2 * MIB, "master_data_bytes": 2**40, "host_data_bytes": 2**40}
#: Commits a state whenever the test says so. A later attempt only says which state it has found.
TRAINING = """
import depalma, itertools, os, pathlib, random, sys, time
notes, weights = pathlib.Path(sys.argv[1]), pathlib.Path("state/weights")
def state(epoch):
    return random.Random(epoch).randbytes(3 << 20)
if weights.exists():
    print("resumed from", [epoch for epoch in (1, 2) if weights.read_bytes() == state(epoch)])
    sys.exit()
for epoch in itertools.count(1):
    weights.write_bytes(state(epoch))
    depalma.checkpoint()
    (notes / f"committed-{epoch}").touch()
    while not (notes / f"begin-{epoch + 1}").exists():
        time.sleep(0.05)
"""


@pytest.fixture
def lab(needs: Callable[..., None], unseen: None, tmp_path: Path) -> Iterator[LabWithDisks]:
    needs("mkfs.ext4", "losetup", "setpriv", "tc")
    with Network(MACHINES) as network, contextlib.closing(MountedFileSystems(tmp_path)) as mounts:
        cluster = LabWithDisks(network, tmp_path, mounts, masters=1, agents=3, settings=SETTINGS)
        with cluster.started():
            yield cluster


@pytest.fixture
def client(lab: LabWithDisks) -> Iterator[Client]:
    with lab.client(deadline_s=90) as connected:
        yield connected


def soon(what: str, is_reached: Callable[[], object]) -> None:
    wait_until(is_reached, within_s=120, what=what, every_s=0.2)


def ctl(lab: LabWithDisks, *words: object, code: int = 0) -> str:
    """Returns all that a command has printed."""
    argv = [
        sys.executable,
        "-m",
        "depalma.ctl",
        "--masters",
        ",".join(lab.urls),
        "--token-file",
        lab.token_file,
        *words,
    ]
    done = subprocess.run(list(map(str, argv)), capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def start_training(lab: LabWithDisks, client: Client) -> int:
    """Returns a job that has committed its first state. The host h3 has no copy of that."""
    client.drain_host("h3")
    job = client.command([sys.executable, "-c", TRAINING, str(lab.directory)], checkpoint="state", survive_s=0)
    soon("the first commit", (lab.directory / "committed-1").exists)
    return job.id


def test_logs_why_and_doctor_tell_the_truth(lab: LabWithDisks, client: Client) -> None:
    running = client.command(["sh", "-c", "echo begun; sleep 900"], on_host="h1", survive_s=1800)
    soon("the long task runs", lambda: client.get(f"/v1/tasks/{running.id}.0")["state"] == "running")
    long = client.command(["seq", "30000"], on_host="h1").wait(60)
    short = client.command(["echo", "answer 42"], on_host="h1").wait(60)
    output = lab.folder("h1") / f"output/{short.id}/0.1.out"
    assert output.read_bytes() == b"answer 42\n"

    lab.cut_power()
    assert not output.exists() or b"answer" not in output.read_bytes()
    lab.start(*MACHINES)

    soon("the new agent of h1 is refused", lambda: client.host("h1").problems)
    soon("h2 is admitted", lambda: client.host("h2").state == "up" and client.host("h2").last_seen_s is not None)
    advice = "a new agent of h1 has been waiting since .*; if the machine has rebooted, run `depalmactl host lost h1`"
    for words in (("why", running.id), ("host", "ls"), ("doctor",)):
        assert re.search(advice, ctl(lab, *words))

    ctl(lab, "host", "lost", "h1")
    lab.wait_ready()
    assert ctl(lab, "logs", short.id) == "answer 42\n"
    assert re.search(r"\n30000\n.*only the last 65536 of 168894 bytes.*power cut", ctl(lab, "logs", long.id, code=1))
    assert "the end may be missing" in ctl(lab, "logs", running.id, "--attempt", 1, code=1)
    doctor = ctl(lab, "doctor")
    assert "3 of 3 up" in doctor
    assert "has been waiting" not in doctor


def test_a_commit_that_is_cut_off_leaves_the_former_checkpoint_whole(lab: LabWithDisks, client: Client) -> None:
    job = start_training(lab, client)
    host = client.get(f"/v1/tasks/{job}.0")["host"]
    lab.network.throttle(host, 2_000_000)
    sent_bytes = lab.network.sent_bytes(host)
    (lab.directory / "begin-2").touch()
    soon("a part of the second state is sent", lambda: lab.network.sent_bytes(host) > sent_bytes + MIB)

    lab.cut_power()
    assert not (lab.directory / "committed-2").exists()
    lab.network.unthrottle(host)
    lab.start(*MACHINES)

    assert client.job(job).wait(120).logs() == "resumed from [1]\n"


@pytest.mark.parametrize("disks_survive", [True, False], ids=["hosts return with their blobs", "hosts return empty"])
def test_a_restored_cluster_waits_for_its_hosts(lab: LabWithDisks, client: Client, disks_survive: bool) -> None:
    job = start_training(lab, client)
    (lab.directory / "images").mkdir()
    (lab.directory / "images/all").write_bytes(os.urandom(3 * MIB))
    ctl(lab, "data", "add", "images", lab.directory / "images")
    readers = client.command(["wc", "-c", "images/all"], data=["images"], array=8, retries=3, hold=True)
    ctl(lab, "snapshot", "save", lab.directory / "saved")

    lab.cut_power()
    for name in ("m1",) if disks_survive else MACHINES:
        lab.replace_disk(name)
    ctl(lab, "snapshot", "restore", lab.directory / "saved", "-f", lab.config, "--id", "m1")
    lab.start("m1", "h3")
    client.undrain_host("h3")
    readers.release()

    soon("the array waits", lambda: "waits for data set images" in client.get(f"/v1/jobs/{readers.id}")["verdict"])
    soon("the data is missed", lambda: len(client.get("/v1/storage")["too_few_copies"]) == 2)
    assert re.search(r"waits for its checkpoint.*not connected \(h1, h2\)", ctl(lab, "why", job))
    assert re.search(r"data set images.*not connected \(h1, h2\)", ctl(lab, "doctor", code=1))
    assert client.get(f"/v1/tasks/{job}.0")["attempt"] <= 2  # A second one misses the checkpoint after a minute.
    assert client.get(f"/v1/tasks/{readers.id}.7")["attempt"] == 0
    assert "not in the archive" not in ctl(lab, "jobs", "--all")

    lab.start("h1", "h2")
    if disks_survive:
        assert client.job(job).wait(120).logs() == "resumed from [1]\n"
        assert readers.wait(120).state == "succeeded"
        return
    soon("both jobs fail", lambda: all(each.state == "failed" for each in client.jobs()))
    assert "the cluster has lost its checkpoint; start from the beginning" in ctl(lab, "why", job)
    last = client.get(f"/v1/tasks/{readers.id}.7")
    assert (last["attempt"], last["error_code"]) == (1, "bad_inputs")
    assert last["error"].startswith("the cluster has lost data set images; add the data set again")
    assert re.search("data set images.*the data is lost", ctl(lab, "doctor", code=1))
    assert re.search("data set images.*the data is lost", ctl(lab, "submit", "--data", "images", "true", code=3))
    refusal = ctl(lab, "result", job, "--checkpoint", "--output", lab.directory / "fetched", code=3)
    assert re.search(f"job {job}.*the data is lost", refusal)
