"""Real submitit, executorlib and Snakemake, which take the cluster for a Slurm."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.calm import START_S, STEADY

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def python(ctl, environment, tmp_path):
    """Runs Python with Slurm's commands in its PATH, and returns what it prints."""
    ctl("slurm", "install", "--shadow", "bin")
    environment["PATH"] = f"{tmp_path}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment["XDG_CACHE_HOME"] = str(tmp_path / "cache")

    def run(*arguments):
        done = subprocess.run(
            [sys.executable, *arguments], env=environment, cwd=tmp_path, input="", capture_output=True, text=True,
            timeout=280, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


def test_submitit_gets_results_and_sees_every_cancelled_job(python):
    program = """
import submitit
executor = submitit.SlurmExecutor("logs")
executor.update_parameters(account="physics")
print([job.result() for job in executor.map_array(pow, [2, 3], [2, 2])])
executor.update_parameters(additional_parameters={"hold": True})
jobs = [executor.submit(abs, 0) for _ in range(2)]
for job in jobs:
    job.cancel()
jobs[0].watcher.update()
print(*(job.get_info(mode="cache").get("State") for job in jobs))
"""
    assert python("-c", program) == "[4, 9]\nCANCELLED CANCELLED\n"


def test_a_checkpointable_of_submitit_goes_on_after_a_signal_and_after_a_preemption(python, ctl):
    program = """
import os, subprocess, time, submitit

class Work(submitit.helpers.Checkpointable):
    def __init__(self):
        self.restarts = []

    def __call__(self):
        self.restarts.append(os.environ.get("SLURM_RESTART_COUNT"))
        if len(self.restarts) < 3:
            os.mkdir(f"began{len(self.restarts)}")
            time.sleep(600)
        return self.restarts

def once_there(name, command):
    while not os.path.exists(name):
        time.sleep(0.1)
    subprocess.run(command, shell=True, check=True)

executor = submitit.SlurmExecutor("logs")
executor.update_parameters(time=60, cpus_per_task=2)
job = executor.submit(Work())
once_there("began1", f"scancel -s TERM {job.job_id} && scancel -s USR2 {job.job_id}")
once_there("began2", "depalmactl run -q --priority 100 --preempt true")
print(job.result(), job.stdout().count("Calling checkpoint"))
"""
    assert python("-c", program) == "[None, '1', '2'] 2\n"


def test_executorlib_runs_a_call_that_waits_for_another(python):
    program = """
from executorlib import SlurmClusterExecutor
with SlurmClusterExecutor(resource_dict={"partition": "all"}) as executor:
    first = executor.submit(sum, [1, 2])
    print(executor.submit(pow, first, 2).result())
"""
    assert python("-c", program) == "9\n"


def test_snakemake_runs_a_rule_with_an_account(python, ctl, tmp_path):
    (tmp_path / "Snakefile").write_text('rule one:\n  output: "made"\n  shell: "echo $SLURM_JOB_ACCOUNT > {output}"\n')
    python(
        "-m", "snakemake", "--executor=slurm", "--jobs=1", "--slurm-init-seconds-before-status-checks=5",
        "--seconds-between-status-checks=1", "--default-resources", "slurm_account=biology", "runtime=5",
    )  # fmt: skip
    assert (tmp_path / "made").read_text() == "biology\n"
    assert ctl("sacct", "-nXP", "-A", "biology", "-o", "state").stdout == "COMPLETED\n"
