"""GPUs as devices on a cluster of real processes. Only the driver's library is a stand-in."""

from __future__ import annotations

import json
import os
import signal
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from depalma import Client, DepalmaError, LocalCluster
from tests.support.gpus import VERSION_MISMATCH, Device, Nvml

GIB = 1 << 30
DEVICES = (
    Device("GPU-display", "NVIDIA T400", 4),
    Device("GPU-small", "NVIDIA GeForce RTX 4090", 24),
    Device("GPU-large", "NVIDIA A100-SXM4-80GB", 80),
)
STAY = "sleep 600 & wait"


@pytest.fixture(scope="module")
def nvml(tmp_path_factory: pytest.TempPathFactory) -> Nvml:
    return Nvml(tmp_path_factory.mktemp("driver"), *DEVICES)


@pytest.fixture(scope="module")
def cluster(nvml: Nvml) -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_LIBRARY_PATH", str(nvml.directory))
        patch.setenv("CUDA_VISIBLE_DEVICES", "1,2")
        with LocalCluster(masters=3, agents=1, slots=8, settings={"lease_s": 30.0}) as made:
            yield made
        assert made.leftovers == [], "not even a probe that hangs"


@pytest.fixture
def client(cluster: LocalCluster, wait_until) -> Iterator[Client]:
    with cluster.client() as made:
        wait_until(made.gpus, lambda gpus: [gpu.state for gpu in gpus] == ["free", "free"])
        yield made
        for job in made.jobs():
            made.job(job.id).cancel()


def test_tasks_see_only_the_cards_that_they_asked_for(client, ctl):
    def seen(**options):
        with client.executor(**options) as executor:
            return executor.submit(os.getenv, "CUDA_VISIBLE_DEVICES").result(60)

    assert seen() == ""
    assert seen(env={"CUDA_VISIBLE_DEVICES": "7"}) == "7"
    assert seen(gpus=2, gpu_memory="20G") == "1,2"
    assert seen(gpu_model="h100", alternatives=[{"gpu_memory": "30G"}]) == "2"

    assert ctl("srun", "--gres=gpu:a100:1", "printenv", "CUDA_VISIBLE_DEVICES").stdout == "2\n"

    ctl("host", "set", "h1", "--owner", "keep_gpus=0")
    assert seen(gpus=1) == "2"
    job = ctl("submit", "--gpu-model", "rtx4090", "--", "true").stdout.strip()
    assert "it needs 1 GPU of model rtx4090, but the nearest host, h1, has 1 × NVIDIA A100" in ctl("why", job).stdout
    ctl("set", job, "--gpu-model", "a100")
    assert client.job(int(job)).wait(60).state == "succeeded"
    client.set_owner("h1", keep_gpus="none")
    assert "see none (hide_gpus)" in ctl("doctor", code=None).stdout


def test_use_is_attributed_across_restarts_and_only_the_greedy_task_is_ended(cluster, client, nvml, ctl, wait_until):
    options = {"gpu_memory": "30G", "user": "ann", "name": "train", "survive_s": 60}
    modest = client.command(["sh", "-c", f"{nvml.shell_use(28, 40)}; {STAY}"], **options)
    wait_until(lambda: modest.view().uses, lambda uses: uses and uses.gpu and uses.gpu.memory_bytes == 28 * GIB)
    (process,) = (each for each in json.loads(ctl("ps", "-o", "json").stdout) if each["gpu_memory_bytes"])
    nvml.use(process["pid"], "GPU-large", 10, 40)

    leader = cluster.leader()
    cluster.kill(leader)
    cluster.restart(leader)
    cluster.kill("h1", signal.SIGUSR1)
    cluster.restart("h1")

    def greedy(use_file):
        with open(use_file, "a") as file:
            print(os.getpid(), os.environ["DEPALMA_GPU_UUIDS"], 45 << 10, 50, "C", file=file)
        time.sleep(600)

    with pytest.raises(DepalmaError, match=r"it used 45.* GiB, and its part of the card is 40.* GiB") as failure:
        list(client.map(greedy, [str(nvml.directory / "use")], gpu_memory="40G").results(60))
    assert failure.value.code == "gpu_memory_limit"
    wait_until(lambda: modest.view().uses, lambda uses: uses and uses.gpu and uses.gpu.memory_bytes == 10 * GIB)
    for words in (["show", str(modest.id)], ["top"], ["host", "gpus"]):
        assert "40% busy, 10" in ctl(*words).stdout
    url = next(master.url for master in client.masters() if master.role == "leader")
    headers = {"Authorization": f"Bearer {Path(cluster.token_file).read_text().strip()}"}
    with urllib.request.urlopen(urllib.request.Request(f"{url}/metrics", headers=headers)) as answer:
        metrics = answer.read().decode()
    assert 'depalma_user_gpus_held{user="ann"} 0.38\n' in metrics
    assert 'depalma_user_gpus_busy{user="ann"} 0.4\n' in metrics

    os.kill(process["pid"], signal.SIGTERM)
    (task,) = modest.wait(60).tasks()
    assert (task.attempt, task.peak_gpu_memory_bytes) == (1, 28 * GIB)
    assert "--gpu-memory 35840M" in ctl("usage", "train").stdout
    (row,) = json.loads(ctl("usage", "--by", "host", "--user", "ann", "-o", "json").stdout)
    assert row["gpu_s"] == pytest.approx(0.38 * row["attempt_s"], abs=0.01)
    assert 0 < row["gpu_busy_s"] <= 0.4 * row["attempt_s"]


def test_a_kept_worker_is_shown_as_the_holder_and_kept_to_its_part(client, nvml, wait_until):
    with client.executor(gpu_memory="12G", initializer=int) as executor:
        worker = executor.submit(os.getpid).result(60)
        assert [(holder.task, holder.share) for holder in client.gpus(model="4090")[0].holders] == [("", 0.5)]
        nvml.use(worker, "GPU-small", 13, 0)
        assert executor.submit(time.sleep, 600).exception(60).code == "gpu_memory_limit"
    client.set_owner("h1", keep_gpus="all")  # otherwise it would hold its card for another minute
    wait_until(client.gpus, lambda gpus: not gpus[0].holders)
    client.set_owner("h1", keep_gpus="none")


def test_idle_counts_a_tasks_own_work_on_a_shared_card(client, nvml):
    working, forgotten = (
        client.command(["sh", "-c", f"{nvml.shell_use(5, percent)}; {STAY}"], gpu_memory="30G", idle_s=6)
        for percent in (60, 0)
    )
    assert "idle for 6 s" in forgotten.wait(60).view().reason
    assert working.state == "running"


def test_idleness_and_the_owner_free_cards_after_a_warning(client, nvml, ctl, wait_until, tmp_path):
    def submit(percent, **options):
        script = (
            f"trap 'echo saved > ckpt/state; exit 0' USR1; {nvml.shell_use(5, percent)}; while :; do sleep 0.2; done"
        )
        return client.command(["sh", "-c", script], gpu_memory="6G", signal="USR1", **options)

    nvml.use(os.getpid(), "GPU-small", 1, 3, kind="G")  # the desktop
    working, idle = (submit(percent, idle_gpu_s=4, checkpoint="ckpt") for percent in (60, 0))
    without_checkpoint = submit(20)
    (task,) = idle.wait(60).tasks()
    assert (task.state, task.error_code) == ("failed", "gpu_idle")
    assert (idle.checkpoint(tmp_path / "idle") / "state").read_text() == "saved\n"
    assert working.state == "running"
    assert ctl("logs", "--stderr", str(idle.id)).stdout.count("is ended after 4 s (--idle-gpu)") == 1

    client.set_owner("h1", suspend_s=0, warn_s=3000, requeue_s=3060)
    client.pause_host("h1")
    wait_until(lambda: working.state, lambda state: state == "queued")
    assert (working.checkpoint(tmp_path / "moved") / "state").read_text() == "saved\n"
    assert without_checkpoint.tasks()[0].state == "suspended"
    client.unpause_host("h1")


def test_a_failing_or_hanging_driver_stops_only_tasks_that_need_it(cluster, client, nvml, wait_until):
    holder = client.command(["sleep", "600"], gpus=1)  # while a card is held, the driver is asked more often
    nvml.replace_library(VERSION_MISMATCH)  # an unattended update
    wait_until(client.gpus, lambda gpus: ["version mismatch" in gpu.reason for gpu in gpus] == [True, True])
    waiting = client.command(["true"], gpus=1)
    assert "its GPUs fail" in waiting.view().verdict
    nvml.replace_library()
    assert waiting.wait(60).state == "succeeded"
    holder.cancel()

    nvml.fail("hang")
    cluster.kill("h1", signal.SIGTERM)
    cluster.restart("h1")
    waiting = client.command(["true"], gpus=1)
    assert client.command(["true"]).wait(60).state == "succeeded"
    assert waiting.state == "queued"
