"""What tasks use of a card is measured and limited rightly, and a card is given out only when it is free."""

from __future__ import annotations

import json
import subprocess

import pytest

from depalma.agent.gpus.shares import share_defaults
from tests.gpu.jobs import MIB, PROGRAMS, memory_by_pid, succeeded, wait_for_output
from tests.support.images import run


def test_memory_and_use_are_those_that_nvidia_smi_shows(client, ctl, python, card_user, wait_until):
    program = (
        "import torch\nx = torch.ones(8192, 8192, device='cuda')\nprint('ready')\nwhile True: (x @ x).sum().item()"
    )
    busy, idle = client.command([python, "-c", program], gpus=0.4), client.command([card_user, "700", "0"], gpus=0.4)
    for job in (busy, idle):
        wait_for_output(wait_until, job)

    def both():
        listed = json.loads(ctl("ps", "-o", "json").stdout)
        ours = {each["pid"]: each["gpu_memory_bytes"] // MIB for each in listed if each["gpu_memory_bytes"]}
        return ours, {pid: mib for pid, mib in memory_by_pid().items() if pid in ours}

    wait_until(both, lambda pair: len(pair[0]) == 2 and pair[0] == pair[1], timeout_s=20)
    wait_until(
        lambda: {holder.job: holder.busy_percent for holder in client.gpus()[0].holders},
        lambda percents: (percents[busy.id] or 0) > 80 and percents[idle.id] == 0,
        timeout_s=20,
    )
    assert int(run("nvidia-smi", "--query-gpu=utilization.gpu", "--format=csv,noheader,nounits").split()[0]) > 80


@pytest.mark.parametrize("gpus", [0.2, 1])
def test_an_idle_task_is_ended_but_none_that_computes_little_or_in_bursts(client, card_user, gpus):
    """The driver reports whole percents, and shows a task that computes for microseconds just like an idle one."""

    def submit(*words):
        return client.command([card_user, "100", *words], gpus=gpus, idle_gpu_s=6)

    little, in_bursts, idle = submit("200", "50", "10"), submit("3500", "3", "100"), submit("0")
    assert idle.wait(100).tasks()[0].error_code == "gpu_idle"
    assert [succeeded(job).split()[-1] for job in (little, in_bursts)] == ["50", "3"]


def test_pytorch_and_jax_stay_within_a_share(client, card, python, wait_until):
    part_mib = card.memory_bytes // 5 // MIB
    needed_mib = (part_mib - 1024) * 4 // 5
    # This Python is no environment that Depalma has installed, so the test says which PyTorch it has.
    version = run(python, "-c", "from importlib.metadata import version; print(version('torch'))").strip()
    of_torch = share_defaults(20, card.memory_bytes, version, ())
    jobs = [
        client.command([python, PROGRAMS / "grow.py", library, str(needed_mib)], gpus=0.2, env=variables)
        for library, variables in (("torch", of_torch), ("jax", {}), ("jax", {}))
    ]
    for job in jobs:
        wait_for_output(wait_until, job)
    used = sorted(memory_by_pid().values())[-3:]
    assert needed_mib <= used[0] <= used[-1] <= part_mib
    assert [job.state for job in jobs] == ["running"] * 3


def test_a_sealed_training_ends_with_the_same_loss(client, python):
    words, options = [python, "train.py", "50", "16"], {"gpus": 0.4, "inputs": [PROGRAMS / "train.py"]}
    prefixes = run(python, "-c", "import sys; print(sys.prefix, sys.base_prefix)").split()
    outside = [prefix for prefix in prefixes if not prefix.startswith(("/usr", "/opt"))]
    plain, sealed = client.command(words, **options), client.command(words, reuse=True, reads=outside, **options)
    assert succeeded(sealed) == succeeded(plain)


def test_a_task_that_a_greedy_one_takes_the_memory_from_is_told_so_and_runs_again(
    client, card_user, tmp_path, wait_until
):
    full = tmp_path / "full"
    wait = f"echo ready; until [ -s {full} ]; do sleep 0.01; done"
    modest = client.command(["sh", "-c", f"{wait}; exec {card_user} 500 0 1"], gpus=0.5)
    wait_for_output(wait_until, modest)
    greedy = client.command(["sh", "-c", f"trap '' TERM; exec {card_user} 0 0 > {full}"], gpus=0.5)
    assert greedy.wait(100).tasks()[0].error_code == "gpu_memory_limit"
    succeeded(modest)
    assert f"task {greedy.id}.0 took too much of the GPU" in modest.tasks()[0].attempts[0].reason


def test_a_card_that_somebodys_own_process_has_filled_is_not_given_out(client, card, card_user, wait_until):
    most_mib = str(card.memory_bytes * 4 // 5 // MIB)
    with subprocess.Popen([card_user, most_mib, "0"], stdout=subprocess.DEVNULL) as own:
        try:
            wait_until(client.gpus, lambda gpus: gpus[0].state == "busy", timeout_s=18)
            waiting = client.command([card_user, most_mib, "0", "1"], gpus=1)
            assert client.command(["true"]).wait(60).state == "succeeded"  # It was behind the other in the queue.
            assert waiting.state == "queued"
        finally:
            own.kill()
    succeeded(waiting)
    assert waiting.tasks()[0].attempt == 1


def test_a_task_that_needs_the_whole_card_starts_right_after_one_that_was_killed(client, card, card_user, wait_until):
    nearly_all_mib = str(card.memory_bytes // MIB - 1536)
    jobs = [client.command([card_user, nearly_all_mib, "0"], gpus=1, grace_s=0) for _ in range(3)]
    for job in jobs:
        wait_for_output(wait_until, job)
        assert job.tasks()[0].attempt == 1
        job.cancel()


def test_a_training_that_is_preempted_while_the_leader_dies_ends_with_the_same_loss(
    cluster, client, python, card_user, tmp_path, wait_until
):
    slow = tmp_path / "slow"
    slow.touch()
    words = [python, PROGRAMS / "train.py", "2000", "16"]
    undisturbed = client.command(words, gpus=0.5)
    training = client.command([*words, slow], gpus=0.5, checkpoint="ckpt", grace_s=60)
    expected = succeeded(undisturbed).splitlines()[-1]
    wait_for_output(wait_until, training, "step")
    leader = cluster.leader()
    urgent = client.command([card_user, "0", "0", "1"], gpus=1, priority=1, preempt=True)
    cluster.kill(leader)
    succeeded(urgent)
    slow.unlink()
    cluster.restart(leader)
    lines = succeeded(training).splitlines()
    assert (lines[0], lines[-1], training.tasks()[0].attempt) == ("resumed", expected, 2)
