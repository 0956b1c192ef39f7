"""What cannot be honoured is refused with its remedy, and the neighbouring spelling is accepted."""

from __future__ import annotations

import pytest

from depalma.ctl.slurm.options import STEP
from depalma.ctl.slurm.steps import refusals, variables
from depalma.ctl.slurm.steps.nodes import Node
from depalma.ctl.slurm.steps.request import Request
from depalma.model.submission.scripts import ScriptError
from tests.unit.ctl.test_ctl_script import directives

NODES = [Node("h1", "h1", "h1"), Node("h2", "h2", "h2")]
TWO_NODES = {"SLURM_TASKS_PER_NODE": "1(x2)"}
FOUR_TASKS = {"SLURM_NTASKS": "4"}


def request(line, job=TWO_NODES):
    options, argv = STEP.parse(line.split())
    return Request(STEP.in_environment(job) | options, argv, job, NODES)


@pytest.mark.parametrize(
    ("refused", "remedy", "accepted"),
    [
        ("#SBATCH -C avx512", "host set", "#SBATCH -C avx512|avx --prefer=avx512"),
        ("#SBATCH --gres=gpu:v100:1", "host set", "#SBATCH --gres=gpu:a100:1"),
        ("#SBATCH -L ansys", "host set", "#SBATCH -L matlab"),
        ("#SBATCH -M other", "context use", "#SBATCH -M lab"),
        ("#SBATCH --container-mounts=/a:/b", "shared_folders", "#SBATCH --no-container-mount-home"),
        ("#SBATCH -m plane=2", "block or cyclic", "#SBATCH -m block:fcyclic"),
        ("#SBATCH -d afterok:1?afterok:2", "commas", "#SBATCH -d afterok:1,afterok:2"),
        ("#SBATCH -d afternotok:1_2", "afternotok:1", "#SBATCH -d afterany:1_2"),
        ("#SBATCH -N 3", "--nodes=1", "#SBATCH -N 2"),
        ("#SBATCH -N 2 -C avx", "--nodes=1", "#SBATCH -N 1 -C avx"),
        ("#SBATCH -N 2 -w n01", "--partition", "#SBATCH -N 1 -w n09,n01"),
        ("#SBATCH -x n01,n02", "--partition", "#SBATCH -x elsewhere"),
        ("#SBATCH hetjob", "each part", "true\n#SBATCH hetjob"),
        ("#PBS -J 1-9", "--ignore-pbs", "#PBS -J 1-9\n#SBATCH --ignore-pbs"),
        ("#BSUB -n 4", "#SBATCH", "true\n#BSUB -n 4"),
        ("#$ -t 1-9", "#SBATCH", "#$ ./job.sh data"),
    ],
)
def test_a_job(refused, remedy, accepted):
    with pytest.raises(ScriptError, match=f"^line 1: .*{remedy}"):
        directives(refused)
    directives(accepted)


@pytest.mark.parametrize(
    ("job", "refused", "remedy", "accepted"),
    [
        (FOUR_TASKS, "-w h2 a", "--ntasks", "-w h2 -n1 a"),
        (FOUR_TASKS, "-N1 a", "--ntasks", "--ntasks-per-node=1 a"),
        (TWO_NODES, "-w h2 a", "--ntasks", "-w h2 -N1 a"),
        (TWO_NODES, "--pty a", "--ntasks=1", "--pty -n1 a"),
        (TWO_NODES, "a : -n1 b", "each with an srun", "a x:y"),
        (TWO_NODES, "--task-prolog=x a", "wrapper", "--mem=1G --cpu-bind=cores --hint=nomultithread a"),
        (TWO_NODES, "--of-a-plugin=1 a", "leave it out", "--of-a-plugin=1 prted"),
        (TWO_NODES, "--container-mounts=/a:/b a", "shared_folders", "--no-container-mount-home a"),
        (TWO_NODES | {"SLURM_TASK_EPILOG": "save"}, "a", "unset it", "--external-launcher a"),
    ],
)
def test_a_step(job, refused, remedy, accepted):
    with pytest.raises(ValueError, match=remedy):
        refusals.check(request(refused, job), job)
    refusals.check(request(accepted, job), job)


@pytest.mark.parametrize(
    ("text", "limit_s"), [("2", 120), ("1:30", 90), ("1:00:01", 3601), ("1-1", 90_000), ("0-1:1", 3660), ("0", 0)]
)
def test_the_time_limit_of_a_step(text, limit_s):
    assert request(f"--time={text} a").limit_s == limit_s


def test_a_step_without_all_variables_keeps_those_of_depalma_and_of_the_image():
    kept = TWO_NODES | {
        "PATH": "/bin", "OF_IMAGE": "1", "DEPALMA_JOB_IMAGE": '{"platforms": [{"env": {"OF_IMAGE": "1"}}]}',
        "DEPALMA_SET_FOR_JOB": "OMP_NUM_THREADS=2 RANK=0", "SLURM_EXPORT_ENV": "A,C=3",
    }  # fmt: skip
    job = kept | {"A": "1", "B": "2", "OMP_NUM_THREADS": "9"}
    assert variables.exported(request("a", job), job) == kept | {"A": "1", "C": "3", "OMP_NUM_THREADS": "2"}
    assert variables.exported(request("prted", job), job) == job | {"C": "3"}
