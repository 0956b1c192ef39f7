"""All masters lose their disks while tasks commit checkpoints, and the cluster is restored from an older snapshot."""

from __future__ import annotations

import io
import json
import os
import shutil
import signal
import tarfile
import time
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import yaml

from depalma import Client, LocalCluster
from depalma.agent.blobs.blob_cache import BlobCache
from depalma.common import config
from depalma.master.backup.choice import find
from depalma.master.backup.master_directories import Additions, restore
from depalma.master.state.cluster_state import ClusterState
from depalma.model.data.checkpoints import HOLD_S

pytestmark = pytest.mark.timeout(240)

SMALL_BYTES, MEDIUM_BYTES, LARGE_BYTES = 100, 1_200_000, 2_200_000
#: Commits step after step up to the number in the file `limit`, and notes where it began and what was acknowledged.
TRAINING = """
step=$(cat ckpt/step 2>/dev/null || echo 0)
echo $step >>$NOTES.$DEPALMA_TASK_INDEX.began
while :; do
    until [ $step -lt "$(cat $LIMIT)" ]; do sleep 0.1; done
    step=$((step + 1))
    echo $step >ckpt/step
    head -c $BYTES /dev/urandom >ckpt/weights
    depalmactl checkpoint || exit 1
    echo $step >>$NOTES.$DEPALMA_TASK_INDEX.committed
done
"""


class Lab:
    def __init__(self, cluster: LocalCluster, client: Client, directory: Path) -> None:
        self.cluster, self.client, self.directory = cluster, client, directory
        self.file = cluster.directory / "cluster.yaml"
        self.masters = [each.id for each in cluster.processes if each.role == "master"]
        self.train_up_to(1)

    def train_up_to(self, step: int) -> None:
        (self.directory / "limit").write_text(str(step))

    def train(self, name: str, size_bytes: int, **options: Any) -> Any:
        env = {"NOTES": f"{self.directory}/{name}", "LIMIT": f"{self.directory}/limit", "BYTES": str(size_bytes)}
        env["PATH"] = os.defpath
        return self.client.command(["sh", "-c", TRAINING], name=name, checkpoint="ckpt", env=env, **options)

    def steps(self, task: str, kind: str) -> list[int]:
        file = self.directory / f"{task}.{kind}"
        return list(map(int, file.read_text().split())) if file.exists() else []

    def committed(self, *tasks: str) -> int:
        return min(max(self.steps(task, "committed"), default=0) for task in tasks)

    def lose_masters_and_reboot(self, *hosts: str) -> None:
        for name in self.masters:
            self.cluster.kill(name)
        for name in self.masters:
            shutil.rmtree(self.cluster.directory / name)
        for agent in self.cluster.processes:  # Each waits some seconds for a master, so they all begin at once.
            if agent.id in hosts:
                os.kill(agent.pid, signal.SIGTERM)
        for name in hosts:
            self.cluster.kill(name, signal.SIGTERM, timeout_s=60)
            (self.cluster.directory / name / "blobs" / "boot").write_text("an earlier boot")
        self.train_up_to(0)

    def start(self, *names: str) -> None:
        for name in names:
            self.cluster.restart(name, wait_s=0)

    def step_in(self, digest: str) -> int:
        headers = {"Authorization": f"Bearer {Path(self.cluster.token_file).read_text().strip()}"}
        request = urllib.request.Request(f"{self.cluster.masters[0]}/v1/blobs/{digest}", headers=headers)
        with urllib.request.urlopen(request) as answer, tarfile.open(fileobj=io.BytesIO(answer.read())) as archive:
            return int(archive.extractfile("step").read())


@pytest.fixture
def cluster(fresh_cluster, request):
    """The masters fetch medium checkpoints from the hosts, and have no room for large ones."""
    options = {"masters": 1, "agents": 3, "slots": 4, "settings": {"max_blob_bytes": 2**21}}
    return fresh_cluster(**options | getattr(request, "param", {}))


@pytest.fixture
def lab(cluster, client, tmp_path) -> Lab:
    return Lab(cluster, client, tmp_path)


@pytest.mark.parametrize("cluster", [{"masters": 3}], indirect=True)
def test_no_acknowledged_commit_is_lost_with_the_masters_and_the_producer(lab, cluster, client, ctl, wait_until):
    ctl("group", "add", "first", "h1")
    small = lab.train("small", SMALL_BYTES, group="first")
    lab.train("medium", MEDIUM_BYTES, group="first")
    lab.train("large", LARGE_BYTES, group="first")
    lab.train("gang", SMALL_BYTES, array=2, gang=2)
    tasks = "small.0", "medium.0", "large.0", "gang.0", "gang.1"
    wait_until(lambda: lab.committed(*tasks))
    ctl("group", "add", "first", "h2", "h3")
    ctl("snapshot", "save", "saved.snap")
    lab.train("later-small", SMALL_BYTES)
    lab.train("later-large", LARGE_BYTES)
    lab.train_up_to(1000)
    wait_until(lambda: lab.committed(*tasks, "later-small.0", "later-large.0") >= 4)

    lab.lose_masters_and_reboot("h1", "h2", "h3")
    said = ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file)).stderr
    assert "is held there for 7 days" in said
    lab.start(*lab.masters, "h2", "h3")
    wait_until(lambda: client.storage().held_after_restore.absent_hosts == ("h1",))
    assert "is looked for after a restore" in ctl("why", str(small.id)).stdout
    ctl("host", "remove", "h1")

    wait_until(lambda: all(len(lab.steps(task, "began")) > 1 for task in tasks))
    for together in (["small.0"], ["medium.0"], ["large.0"], ["gang.0", "gang.1"]):
        (began,) = {lab.steps(task, "began")[1] for task in together}
        assert began - lab.committed(*together) in (0, 1), "a commit may have been noted, but not yet acknowledged"

    held = client.storage().held_after_restore
    assert held.until == pytest.approx(time.time() + HOLD_S, abs=240)
    cluster.restart(cluster.leader(), wait_s=0)
    again = wait_until(lambda: client.storage().held_after_restore, lambda now: not now.absent_hosts)
    assert again.until == held.until
    later, doctor = [each for each in again.checkpoints if "later" in each.name], ctl("doctor", code=None).stdout
    assert len(later) == 2
    for each in later:
        assert each.digest in doctor
        assert lab.step_in(each.digest) == each.version >= lab.committed(f"{each.name}.0")


def test_a_late_host_brings_a_higher_version_to_a_task_that_has_gone_on(lab, cluster, ctl, wait_until):
    def without_first_hosts(state: ClusterState) -> None:
        """Hosts that had no agent at the time of the backup are not waited for, which spares this test a minute."""
        state.hosts["h1"].facts = state.hosts["h2"].facts = None

    cluster.kill("h3", signal.SIGTERM)
    job = lab.train("small", SMALL_BYTES)
    wait_until(lambda: lab.committed("small.0"))
    ctl("snapshot", "save", "--blobs", "saved.snap")
    lab.train_up_to(4)
    wait_until(lambda: lab.committed("small.0") == 4)
    lab.lose_masters_and_reboot("h1", "h2")
    saved = find(lab.directory / "saved.snap", "", pytest.fail)
    additions = Additions(saved.blobs, amend=without_first_hosts)
    restore(saved.snapshot, config.load(lab.file), lab.masters, force=False, additions=additions)
    lab.train_up_to(2)
    lab.start("m1", "h3")
    wait_until(lambda: lab.steps("small.0", "committed") == [1, 2, 3, 4, 2])

    lab.start("h2")

    assert wait_until(lambda: lab.steps("small.0", "began"), lambda steps: len(steps) == 3) == [0, 1, 4]
    assert job.tasks()[0].checkpoint.version == 4


def test_a_task_whose_newest_version_is_damaged_everywhere_gets_the_one_before(lab, cluster, ctl, wait_until):
    lab.train_up_to(2)
    jobs = lab.train("small", SMALL_BYTES), lab.train("large", LARGE_BYTES)
    wait_until(lambda: lab.committed("small.0", "large.0") == 2)
    ctl("snapshot", "save", "saved.snap")
    digests = [job.tasks()[0].checkpoint.digest for job in jobs]
    lab.lose_masters_and_reboot("h1", "h2", "h3")
    for file in [file for digest in digests for file in cluster.directory.glob(f"h*/blobs/cache/{digest}")]:
        file.write_bytes(bytes(file.stat().st_size))

    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("m1", "h1", "h2", "h3")

    wait_until(lambda: [lab.steps(task, "began") for task in ("small.0", "large.0")], [[0, 1], [0, 1]].__eq__)


ROOM_FOR_TWO = {"agents": 2, "settings": {"max_blob_bytes": 2**21, "host_data_bytes": 5 * LARGE_BYTES // 2}}


@pytest.mark.parametrize("cluster", [ROOM_FOR_TWO], indirect=True)
def test_old_results_make_room_beside_held_data(lab, cluster, client, ctl, wait_until):
    def produce() -> Any:
        return client.command(["sh", "-c", f"head -c {LARGE_BYTES} /dev/urandom >model"], outputs=["model"]).wait(30)

    def ended_long_ago(state: ClusterState) -> None:
        state.jobs[old.id].finished_at -= 40 * 86_400

    old = produce()
    ctl("snapshot", "save", "saved.snap")
    produce()
    lab.lose_masters_and_reboot("h1", "h2")
    saved = find(lab.directory / "saved.snap", "", pytest.fail)
    additions = Additions(saved.blobs, amend=ended_long_ago)
    restore(saved.snapshot, config.load(lab.file), lab.masters, force=False, additions=additions)
    lab.start("m1", "h1", "h2")
    wait_until(client.storage, lambda store: store.next_to_go and not store.held_after_restore.absent_hosts)

    assert produce().state == "succeeded"
    assert client.job(old.id).view().archived
    assert client.storage().held_after_restore.size_bytes >= LARGE_BYTES


SMALL_CACHE = {"agents": 1, "settings": {"host_data_bytes": 5 * LARGE_BYTES // 2}}


def commit_once(client) -> str:
    job = client.command(["sh", "-c", f"head -c {LARGE_BYTES} /dev/urandom >ckpt/weights"], checkpoint="ckpt")
    return job.wait(30).tasks()[0].checkpoint.digest


@pytest.mark.parametrize("cluster", [SMALL_CACHE], indirect=True)
def test_other_jobs_crowd_out_neither_a_running_tasks_version_nor_a_held_one(lab, cluster, client, ctl, wait_until):
    lab.train("long", LARGE_BYTES)
    ctl("snapshot", "save", "saved.snap")
    lab.train_up_to(3)
    wait_until(lambda: lab.committed("long.0") == 3)
    *_, held = [commit_once(client) for _ in range(3)]
    lab.lose_masters_and_reboot("h1")
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("m1", "h1")

    assert wait_until(lambda: lab.steps("long.0", "began")[1:]) == [3]
    for _ in range(3):
        commit_once(client)
    assert [each.digest for each in client.storage().held_after_restore.checkpoints] == [held]
    assert "held after the restore" in ctl("host", "drain", "h1").stderr
    refusal = ctl("host", "remove", "h1", code=5).stderr
    assert "held after the restore" in refusal
    assert "host drain h1 --wait" in refusal


@pytest.mark.parametrize("is_disk_lost", [False, True])
@pytest.mark.parametrize("cluster", [SMALL_CACHE], indirect=True)
def test_an_evicted_version_is_found_on_the_masters_or_named_as_lost(
    lab, cluster, client, ctl, wait_until, is_disk_lost
):
    lab.train_up_to(0)
    job = lab.train("long", LARGE_BYTES)
    ctl("snapshot", "save", "saved.snap")
    lab.train_up_to(2)
    wait_until(lambda: lab.committed("long.0") == 2)
    ctl("cancel", str(job.id))
    digest = job.wait(30).tasks()[0].checkpoint.digest
    for _ in range(3):
        commit_once(client)
    assert not (cluster.directory / "h1/blobs/cache" / digest).exists()
    lab.train_up_to(0)
    cluster.kill("m1")
    if is_disk_lost:
        shutil.rmtree(cluster.directory / "m1")
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file), "--force")
    lab.start("m1")

    assert wait_until(lambda: lab.steps("long.0", "began")[1:]) == [0 if is_disk_lost else 2]
    assert ("it is on no connected machine" in ctl("doctor", code=None).stdout) == is_disk_lost


@pytest.mark.parametrize("cluster", [{"agents": 1}], indirect=True)
def test_a_host_runs_an_attempt_whose_number_it_had_before_the_restore(lab, cluster, ctl, wait_until):
    job = lab.train("small", SMALL_BYTES)
    wait_until(lambda: lab.committed("small.0"))
    ctl("snapshot", "save", "saved.snap")
    cluster.kill("h1", signal.SIGTERM)
    lab.start("h1")
    lab.train_up_to(2)
    wait_until(lambda: lab.committed("small.0") == 2)
    lab.lose_masters_and_reboot("h1")

    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("m1", "h1")

    wait_until(lambda: lab.steps("small.0", "began"), [0, 1, 2].__eq__)
    assert job.view().state == "running"


@pytest.mark.parametrize("cluster", [SMALL_CACHE], indirect=True)
@pytest.mark.parametrize("options", [{}, {"gang": 3}], ids=["array", "gang"])
def test_versions_beyond_the_budget_outlast_their_attempts(lab, ctl, wait_until, options):
    lab.train("long", LARGE_BYTES, array=3, **options)
    tasks = "long.0", "long.1", "long.2"
    ctl("snapshot", "save", "saved.snap")
    for step in 1, 2, 3:
        lab.train_up_to(step)
        wait_until(lambda step=step: lab.committed(*tasks) == step)
    lab.lose_masters_and_reboot("h1")
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("h1", "m1")

    assert [wait_until(lambda task=task: lab.steps(task, "began")[1:]) for task in tasks] == [[3]] * 3


@pytest.mark.parametrize("cluster", [{"agents": 2}], indirect=True)
def test_a_moved_task_finds_its_version_without_its_former_host(lab, cluster, client, ctl, wait_until):
    cluster.kill("h2", signal.SIGTERM)
    lab.train_up_to(0)
    lab.train("long", MEDIUM_BYTES)
    ctl("snapshot", "save", "saved.snap")
    lab.train_up_to(2)
    wait_until(lambda: lab.committed("long.0") == 2)
    cluster.kill("h1", signal.SIGTERM)
    lab.start("h2")
    wait_until(lambda: lab.steps("long.0", "began")[1:] and any(cluster.directory.glob("h2/blobs/commits/*")))
    lab.lose_masters_and_reboot("h2")
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("m1", "h2")
    ctl("host", "remove", "h1")

    assert wait_until(lambda: lab.steps("long.0", "began")[2:]) == [2]


@pytest.mark.parametrize("cluster", [SMALL_CACHE | {"masters": 3}], indirect=True)
def test_a_late_master_brings_the_only_copy(lab, cluster, client, ctl, wait_until):
    lab.train_up_to(0)
    job = lab.train("long", LARGE_BYTES)
    ctl("snapshot", "save", "saved.snap")
    lab.train_up_to(1)
    wait_until(lambda: lab.committed("long.0"))
    ctl("cancel", str(job.id))
    digest = job.wait(30).tasks()[0].checkpoint.digest
    wait_until(lambda: any((cluster.directory / "m3/blobs").rglob(digest)))
    for name in ("h1", *lab.masters):
        cluster.kill(name)
    for name in "m1", "m2":
        shutil.rmtree(cluster.directory / name)
    BlobCache(cluster.directory / "h1", 1).evict(is_short=lambda: True)
    lab.train_up_to(0)
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file), "--force")
    lab.start("m1", "m2", "h1")
    assert wait_until(lambda: lab.steps("long.0", "began")[1:]) == [0]

    lab.start("m3")
    assert wait_until(lambda: lab.steps("long.0", "began")[2:]) == [1]


@pytest.mark.parametrize("cluster", [{"agents": 2, "settings": {"host_data_bytes": 5 * LARGE_BYTES}}], indirect=True)
def test_new_work_evicts_no_result_that_the_backup_lacks(lab, cluster, client, ctl, wait_until, tmp_path):
    job = client.map(os.urandom, [LARGE_BYTES] * 4)
    expected = list(map(hash, job.results()))
    fills = f"[ -e {tmp_path}/restored ] || sleep 100; head -c {LARGE_BYTES} /dev/urandom >out"
    queued = client.command(["sh", "-c", fills], outputs=["out"], array=6)
    ctl("snapshot", "save", "saved.snap")
    wait_until(lambda: not any(host.kept_bytes for host in client.storage().hosts))
    lab.lose_masters_and_reboot("h1", "h2")
    (tmp_path / "restored").touch()
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("m1", "h1", "h2")
    assert queued.wait(60).state == "succeeded"
    assert list(map(hash, client.job(job.id).results())) == expected
    wait_until(lambda: len(list(cluster.directory.glob("h1/blobs/cache/*.manifest"))) <= 4)  # The budget holds again.


def test_a_master_that_has_begun_empty_says_so_and_can_still_be_restored(lab, cluster, client, ctl, wait_until):
    lab.train("small", SMALL_BYTES)
    lab.train("large", LARGE_BYTES)
    tasks = "small.0", "large.0"
    wait_until(lambda: lab.committed(*tasks))
    ctl("snapshot", "save", "saved.snap")
    lab.train_up_to(4)
    wait_until(lambda: lab.committed(*tasks) == 4)
    lab.lose_masters_and_reboot("h1", "h2", "h3")
    lab.start("m1", "h1", "h2", "h3")
    cluster.wait_ready(60)
    with cluster.client() as of_empty:
        wait_until(lambda: of_empty.storage().held_after_restore)
        assert "of a former cluster" in ctl("doctor", code=None).stdout
    cluster.kill("m1")
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file), "--force")
    lab.start("m1")
    wait_until(lambda: all(lab.steps(task, "began")[1:] for task in tasks))
    assert [lab.steps(task, "began") for task in tasks] == [[0, 4]] * 2


@pytest.mark.parametrize("cluster", [{"agents": 1}], indirect=True)
def test_a_cluster_that_has_begun_empty_takes_no_former_attempt_for_its_own(lab, cluster, client):
    cluster.kill("m1")
    cluster.restart("m1")  # The agent sees a higher term than the empty cluster will have.
    former = client.command(["sh", "-c", "echo former >&2"]).wait(60)
    lab.lose_masters_and_reboot()
    lab.start("m1")
    with cluster.client() as of_empty:
        new = of_empty.command(["echo", "new"]).wait(120)
        assert (new.id, new.logs(), new.logs(stream="stderr")) == (former.id, "new\n", "")


@pytest.mark.parametrize("cluster", [{"agents": 1, "settings": {"lease_s": 200}}], indirect=True)
def test_a_master_that_starts_without_its_disk_for_a_moment_costs_no_task(lab, cluster, client, ctl, wait_until):
    own, aside, gate = cluster.directory / "m1", cluster.directory / "aside", lab.directory / "gate"
    os.mkfifo(gate)
    job = client.command(["sh", "-c", f"cat {gate} >got"], outputs=["got"], restartable=False)
    with gate.open("w") as to_task:
        cluster.kill("m1")
        own.rename(aside)
        lab.start("m1")
        wait_until(lambda: "has tasks that these masters do not know" in ctl("doctor", code=None).stdout)
        to_task.write(text := os.urandom(5000).hex())
    wait_until(lambda: os.listdir(cluster.directory / "h1/blobs/cache"))
    ctl("doctor", code=None)  # Meanwhile the agent could give the output to the wrong master.
    lab.lose_masters_and_reboot()
    aside.rename(own)
    lab.start("m1")
    job.wait(60).outputs(lab.directory / "outputs")
    assert (lab.directory / "outputs/got").read_text() == text


@pytest.mark.parametrize("cluster", [{"agents": 1, "settings": {"lease_s": 200}}], indirect=True)
def test_an_empty_state_that_is_started_again_later_costs_no_task(lab, cluster, client, ctl, wait_until):
    own, aside, gate = cluster.directory / "m1", cluster.directory / "aside", lab.directory / "gate"
    os.mkfifo(gate)
    aside.mkdir(mode=0o700)

    def start_the_other_state():
        cluster.kill("m1")
        between = own.rename(cluster.directory / "between")
        aside.rename(own)
        between.rename(aside)
        lab.start("m1")

    start_the_other_state()  # The first one stays without jobs.
    with cluster.client() as real:
        job = real.command(["cat", str(gate)], restartable=False)
        with gate.open("w"):
            start_the_other_state()
            wait_until(lambda: "has tasks that these masters do not know" in ctl("doctor", code=None).stdout)
            start_the_other_state()
        assert job.wait(60).state == "succeeded"


@pytest.mark.parametrize("cluster", [{"agents": 2}], indirect=True)
def test_doctor_names_a_host_that_the_masters_do_not_know(lab, cluster, ctl, wait_until):
    file = cluster.directory / "cluster.yaml"
    config = yaml.safe_load(file.read_text())
    file.write_text(yaml.safe_dump(config | {"hosts": config["hosts"][:1]}))
    lab.lose_masters_and_reboot()
    lab.start("m1")
    wait_until(lambda: "the cluster has no host h2" in ctl("doctor", code=None).stdout)
    ctl("host", "add", "h2")
    assert "the cluster has no host" not in ctl("doctor", code=None).stdout


@pytest.mark.parametrize("cluster", [{"agents": 4}], indirect=True)
def test_a_version_that_a_drain_has_moved_is_found_without_its_first_hosts(lab, cluster, client, ctl, wait_until):
    for host in ("h3", "h4"):
        client.drain_host(host)
    lab.train_up_to(0)
    job = lab.train("long", LARGE_BYTES, grace_s=0)
    ctl("snapshot", "save", "saved.snap")
    lab.train_up_to(2)
    wait_until(lambda: lab.committed("long.0") == 2)
    ctl("hold", str(job.id))
    for host in ("h3", "h4"):
        client.undrain_host(host)
    for host in ("h1", "h2"):
        ctl("host", "drain", host, "--deadline", "0", "--wait")
    lab.lose_masters_and_reboot("h1", "h2", "h3", "h4")
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("m1", "h3", "h4")
    assert "newer than the restored backup" in ctl("host", "drain", "h1").stderr
    removals = [client.remove_host(host) for host in ("h1", "h2")]
    client.undrain_host("h3")

    assert wait_until(lambda: lab.steps("long.0", "began")[1:]) == [2]
    assert all("newer than the restored backup; before you wipe it" in removal.warning for removal in removals)


@pytest.mark.parametrize("cluster", [{"agents": 2}], indirect=True)
def test_a_holder_that_has_missed_its_note_gets_it_when_it_is_back(cluster, client, wait_until):
    note = cluster.directory / "h2/blobs/commits" / commit_once(client)
    wait_until(note.exists)  # A task's end does not wait for it.
    written = note.read_bytes()

    for killed in (["h2"], ["m1", "h2"]):
        for name in killed:
            cluster.kill(name)
        note.unlink()
        for name in killed:
            cluster.restart(name, wait_s=0)
        wait_until(note.exists)
        assert note.read_bytes() == written


@pytest.mark.parametrize("cluster", [{"agents": 4}], indirect=True)
def test_an_heirs_own_commit_beats_a_higher_inherited_version(lab, cluster, client, ctl, wait_until):
    lab.train_up_to(0)
    training = lab.train("long", SMALL_BYTES, grace_s=0)
    script = "cat ckpt/step >>$0; [ -e $1 ] && exec sleep 600; echo 100 >ckpt/step"
    words = ["sh", "-c", script, f"{lab.directory}/heir.began", f"{lab.directory}/restored"]
    heir = client.command(words, checkpoint=f"ckpt=job:{training.id}", grace_s=0)
    ctl("snapshot", "save", "saved.snap")
    lab.train_up_to(1)
    wait_until(lambda: lab.committed("long.0") == 1)
    training.cancel()
    digest = heir.wait(60).tasks()[0].checkpoint.digest
    notes = f"h*/blobs/commits/{digest}"
    wait_until(lambda: len(list(cluster.directory.glob(notes))) >= 2)  # A task's end does not wait for them.

    lab.lose_masters_and_reboot("h1", "h2", "h3", "h4")
    late = {note.parts[-4] for note in cluster.directory.glob(notes)}
    (lab.directory / "restored").touch()
    ctl("snapshot", "restore", "saved.snap", "-f", str(lab.file))
    lab.start("m1", *{"h1", "h2", "h3", "h4"} - late)
    for host in late:  # That spares the minute for which they are awaited.
        client.remove_host(host)
    lab.train_up_to(3)
    wait_until(lambda: lab.committed("long.0") == 3)
    training.cancel()
    assert wait_until(lambda: lab.steps("heir", "began")[1:]) == [3]
    for host in late:
        ctl("host", "add", host)
        lab.start(host)

    assert wait_until(lambda: lab.steps("heir", "began")[2:]) == [100]
    # This filter has to pass the jump in the numbers of events.
    events = json.loads(ctl("events", "--kind", "job.checkpoint_found", "-o", "json").stdout)
    assert events[-1]["job"] == heir.id


@pytest.mark.parametrize("cluster", [{"agents": 1}], indirect=True)
def test_a_moved_task_has_its_own_version_noted_but_no_inherited_one(lab, cluster, client, wait_until):
    source = client.command(["sh", "-c", "echo 1 >ckpt/step"], checkpoint="ckpt").wait(60)
    words = ["sh", "-c", "cat ckpt/step >>$0; exec sleep 600", f"{lab.directory}/heir.began"]
    client.command(words, checkpoint=f"ckpt=job:{source.id}", grace_s=0)
    training = lab.train("long", SMALL_BYTES, grace_s=0)
    wait_until(lambda: lab.committed("long.0") and lab.steps("heir", "began"))
    notes = cluster.directory / "h1/blobs/commits"

    def noted_jobs():
        return {note["job"] for file in notes.glob("[0-9a-f]" * 64) for note in json.loads(file.read_text())}

    cluster.kill("h1", signal.SIGTERM, timeout_s=60)
    shutil.rmtree(notes)
    lab.start("h1")
    wait_until(lambda: lab.steps("heir", "began")[1:] and training.id in noted_jobs())
    cluster.kill("h1", signal.SIGTERM, timeout_s=60)

    assert noted_jobs() == {training.id}
