"""Programs that really fill a card, of the stand-in driver. tests/gpu has the same on a real one."""

from __future__ import annotations

import os
import subprocess
from contextlib import contextmanager
from uuid import UUID

import pytest

from depalma import LocalCluster
from tests.support.gpus import Device, Nvml, build_card_user
from tests.system.calm import CALM, START_S


@pytest.fixture(scope="module")
def nvml(tmp_path_factory):
    made = Nvml(tmp_path_factory.mktemp("driver"), Device(f"GPU-{UUID(int=0)}", "NVIDIA L4", 4))
    made.add_compute_libraries()
    return made


@pytest.fixture(scope="module")
def card_user(nvml):
    return build_card_user(nvml.directory)


@pytest.fixture(scope="module")
def cluster(nvml):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_LIBRARY_PATH", str(nvml.directory))
        with LocalCluster(masters=1, agents=2, slots=4, settings=CALM, start_s=START_S) as made:
            yield made


@pytest.fixture
def client(cluster, wait_until):
    with cluster.client() as made:
        wait_until(made.gpus, lambda gpus: gpus and all(gpu.state == "free" for gpu in gpus))
        yield made


def test_a_local_cluster_offers_a_card_once_and_hides_it_on_its_other_hosts(client, card_user):
    elsewhere = client.command([card_user], on_host="h2").wait(60)
    assert (elsewhere.state, elsewhere.logs()) == ("succeeded", "")
    assert [gpu.host for gpu in client.gpus()] == ["h1"]


@pytest.mark.parametrize("kind", ["in scratch", "once", "in a directory"])
def test_a_task_that_fails_beside_a_greedy_one_is_told_so_and_loses_no_retry(
    client, card_user, tmp_path, wait_until, kind
):
    full = tmp_path / "full"
    options = {"once": {"restartable": False}, "in a directory": {"cwd": str(tmp_path)}}.get(kind, {})
    wait = f"echo waiting; until [ -s {full} ] || [ $DEPALMA_ATTEMPT != 1 ]; do sleep 0.01; done"
    modest = client.command(["sh", "-c", f"{wait}; exec {card_user} 1000 0 1"], gpus=0.5, **options)
    wait_until(modest.logs)
    # It keeps its memory until the test lets it go, however soon its limit is noticed.
    script = f"trap '' TERM; {card_user} 0 0 > {full} & while [ -e {full} ]; do sleep 0.01; done; kill -9 $!"
    full.touch()
    greedy = client.command(["sh", "-c", script], gpus=0.5, grace_s=60)
    wait_until(modest.tasks, lambda tasks: tasks[0].attempt > 1 or tasks[0].state == "failed")
    told = modest.tasks()[0].attempts[0].reason
    assert f"task {greedy.id}.0 took too much of the GPU: it used 4" in told
    full.unlink()
    assert greedy.wait(60).tasks()[0].error_code == "gpu_memory_limit"
    assert modest.wait(60).state == ("failed" if options else "succeeded")


def test_a_task_that_fails_beside_a_modest_one_has_failed(client, card_user, wait_until):
    modest = client.command([card_user, "1500", "0"], gpus=0.5)
    wait_until(modest.logs)
    (task,) = client.command([card_user, "3000", "0", "1"], gpus=0.5).wait(60).tasks()
    assert (task.state, task.attempt, task.error) == ("failed", 1, "exit code 1")
    modest.cancel()


@pytest.fixture
def other_program(client, card_user, wait_until):
    """Within it, a program that is no task has 3,000 MiB of the card."""

    @contextmanager
    def running():
        variables = os.environ | {"CUDA_VISIBLE_DEVICES": "0"}
        with subprocess.Popen([card_user, "3000", "0"], env=variables, stdout=subprocess.DEVNULL) as program:
            try:
                wait_until(client.gpus, lambda gpus: (gpus[0].memory_used_bytes or 0) >= 3000 << 20)
                yield
            finally:
                program.kill()

    return running


def test_a_card_that_another_program_has_filled_is_not_given_out_when_its_task_ends(
    client, card_user, other_program, wait_until
):
    holder = client.command(["sleep", "600"], gpus=1)
    wait_until(lambda: holder.tasks("running"))
    with other_program():
        waiting = client.command([card_user, "3000", "0", "1"], gpus=1)
        wait_until(waiting.explain, lambda lines: "h1: something else uses GPU 0" in lines)
        holder.cancel()
        wait_until(client.gpus, lambda gpus: gpus[0].state == "busy")
        assert waiting.state == "queued"
    assert waiting.wait(60).state == "succeeded"


@pytest.mark.long
def test_nothing_joins_or_preempts_a_task_on_a_card_that_another_program_has_filled(
    client, card_user, other_program, wait_until
):
    holder = client.command([card_user, "500", "0"], gpus=0.5)
    wait_until(holder.logs)
    with other_program():
        wait_until(client.gpus, lambda gpus: (gpus[0].reason, gpus[0].free_share) == ("other programs use it", 0))
        urgent = client.command([card_user, "1500", "0", "1"], gpus=1, priority=5, preempt=True)
        half = client.command([card_user, "1500", "0", "1"], gpus=0.5)
        assert client.command(["true"], on_host="h2").wait(60).state == "succeeded"  # The leader has seen both.
        assert (urgent.state, half.state) == ("queued", "queued")
        assert "h1: something else uses GPU 0" in half.explain()
        urgent.cancel()
    assert (half.wait(60).state, holder.tasks()[0].attempt, holder.state) == ("succeeded", 1, "running")
    holder.cancel()


@pytest.mark.long
def test_the_container_of_a_task_does_not_close_its_card(client, card_user, other_program, wait_until):
    """Docker's daemon starts the program, so it is not among the task's processes."""
    holder = client.command(["sleep", "600"], gpus=0.75)
    wait_until(lambda: holder.tasks("running"))
    with other_program():
        whole = client.command(["true"], gpus=1, priority=-1)
        wait_until(whole.explain, lambda lines: "h1: something else uses GPU 0" in lines)
        whole.cancel()
        assert client.command([card_user, "500", "0", "1"], gpus=0.25).wait(60).state == "succeeded"
    holder.cancel()
