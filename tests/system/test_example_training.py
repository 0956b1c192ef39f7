"""examples/train.py with the real PyTorch: moving it changes no weight."""

import importlib.util
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
#: A Python with torch and msgspec. CI makes one beside its environment: the wheels on PyPI bring gigabytes for CUDA.
PYTHON = os.environ.get("DEPALMA_TEST_TORCH_PYTHON") or (importlib.util.find_spec("torch") and sys.executable)
#: Runs the example. An attempt that is to be moved takes its steps slowly, so that it cannot finish first.
PACED = f"""
import os, runpy, time, depalma
ask = depalma.should_stop
if os.environ.get("DEPALMA_ATTEMPT") in ("1", "2"):
    depalma.should_stop = lambda: time.sleep(0.05) or ask()
runpy.run_path({str(ROOT / "examples/train.py")!r}, run_name="__main__")
"""


@pytest.mark.skipif(not PYTHON, reason="needs PyTorch: pip install torch, or set DEPALMA_TEST_TORCH_PYTHON")
@pytest.mark.timeout(400)
def test_the_training_ends_with_the_same_weights_after_an_eviction_and_a_lost_host(fresh_cluster, wait_until, tmp_path):
    argv, env = [PYTHON, "-c", PACED, "--steps", "1000", "--commit-every", "40"], {"PYTHONPATH": str(ROOT)}
    # Tasks inherit the host's variables, and some change the rounding, such as OPENBLAS_CORETYPE.
    undisturbed = subprocess.check_output(argv, env=os.environ | env, cwd=tmp_path, text=True)
    cluster = fresh_cluster(masters=1, agents=3)
    with cluster.client() as client:
        job = client.command(argv, env=env, checkpoint="ckpt")

        def host_after_a_commit(attempt):
            (task,) = wait_until(job.tasks, lambda tasks: (tasks[0].attempt, tasks[0].state) == (attempt, "running"))
            wait_until(lambda: "loss" in job.logs(), timeout_s=120)
            return task.host

        client.drain_host(host_after_a_commit(1), deadline_s=0)
        cluster.kill(host_after_a_commit(2), signal.SIGTERM)
        first, *_, last = job.wait(120).logs().splitlines()
    assert int(first.removeprefix("starting after step ")) >= 80
    assert last == undisturbed.splitlines()[-1]
    assert last.startswith("weights: ")
