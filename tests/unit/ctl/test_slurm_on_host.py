"""The programs that are sent with a Slurm script."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys

import pytest

from depalma.agent.scripts.bundle import slurm_programs
from depalma.agent.scripts.prologue import SLURM_FUNCTIONS


@pytest.fixture
def shell(tmp_path):
    for name, data in slurm_programs().items():
        (program := tmp_path / ".depalma/slurm" / name).parent.mkdir(parents=True, exist_ok=True)
        program.write_bytes(data)
        program.chmod(0o755)
    env = {
        "PATH": f"{tmp_path}/.depalma/slurm:{os.environ['PATH']}", "DEPALMA_SCRATCH": str(tmp_path),
        "DEPALMA_JOB_ID": "42", "SLURM_JOB_ID": "42", "SLURM_NTASKS": "2", "SLURM_CPUS_ON_NODE": "2",
        "SLURM_JOB_NAME": "$(a) %j", "SLURM_JOB_NODELIST": "h1", "DEPALMA_GPUS": "3,5",
        "DEPALMA_PYTHON": sys.executable, "DEPALMA_HOST": "h1",
    }  # fmt: skip

    def run(*words):
        command = ["/bin/sh", "-c", *words]
        return subprocess.check_output(command, env=env, cwd=tmp_path, input="", text=True, timeout=100)

    return run


@pytest.mark.parametrize(
    ("pattern", "name"),
    [
        ("%x-%j.out", "/d/$(a) %j-42.out"),
        ("/%4A_%a.%4N.%s", "/0042_4294967294.h1.batch"),
        ("%99j", "/d/0000000042"),
        ("100%%j%z%", "/d/100%j%z%"),
        (r"\%j*", "/d/%j*"),
        ("none", "/dev/null"),
    ],
)
def test_patterns_of_file_names(shell, pattern, name):
    assert shell('. job.sh; file_name /d "$0"; printf %s "$_d_name"', pattern) == name


def test_srun_runs_on_this_python(shell):
    assert shell("echo x | srun -l --input=0 cat 2>&1") == "0: x\n"


@pytest.mark.one_python
@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("srun printenv SLURM_PROCID | sort", "0 1"),
        ("srun -uln1 -N 1 --mem 1G --exclusive echo -n x", "0: x"),
        ("echo x | srun -n 1 cat", "x"),
        ("srun -n3 sh -c 'exit $((SLURM_PROCID % 2 * 5))'; echo $?", "5"),
        ("srun -K sh -c '[ $SLURM_PROCID = 0 ] && sleep 600'; echo $?", "143"),
        ("srun true; srun -o o-%J-%t --export=ALL,A=1 printenv A; cat o-42.1-1", "1"),
        ("srun -n1 srun -n2 echo x", "x x"),
        ("for i in 1 2 3; do srun -n1 -c2 sh -c 'echo in; sleep 0.05; echo out' & done; wait", "in out " * 3),
        ("mkfifo f; srun -n1 cat f & srun -n1 sh -c 'echo both > f'; wait", "both"),
        ("srun -n1 sh -c 'kill -USR1 $PPID; exec sleep 600'; echo $?", "138"),
        ("srun nosuch; echo $?; srun --mpi=pmix true; echo $?; srun -n x true; echo $?; srun -n; echo $?", "127 1 1 1"),
        ("srun -l --gpus-per-task=1 printenv CUDA_VISIBLE_DEVICES | sort", "0: 3 1: 5"),
        ("srun -n1 --gres=gpu:a100:2 printenv CUDA_VISIBLE_DEVICES", "3,5"),
        ("scontrol show hostnames $SLURM_JOB_NODELIST", "h1"),
        ("scontrol show hostnames 'n[09-10,12],m'", "n09 n10 n12 m"),
        ("srun -n1 --external-launcher -Z --oom-kill-step --cpu-bind none --wait-for-children echo hi", "hi"),
        ("srun --new-flag echo true; echo $?; srun --test-only echo no; srun -V | cut -c-5", "1 slurm"),
    ],
)
def test_steps(shell, line, said):
    assert shell(line).split() == said.split()


@pytest.mark.parametrize("sh", ["sh", "bash --posix"])
def test_a_step_has_what_its_script_has_changed_since_bash_env(shell, tmp_path, sh):
    (tmp_path / "rc").write_text("export ACTIVE=base; cd /; echo greeting")
    (tmp_path / "script").write_text(
        'set -eu; export SHELLOPTS ACTIVE=mine; cd "$DEPALMA_SCRATCH"; say() { :; }; export -f say\n'
        f'{sh} "$(command -v srun)" -n1 printenv ACTIVE PWD BASH_ENV SHELLOPTS BASH_FUNC_say%%'
    )
    said = shell("export BASH_ENV=$PWD/rc; . job.sh; begin_job 1; bash $PWD/script").splitlines()
    options = "braceexpand:errexit:hashall:interactive-comments:nounset"
    assert said == ["greeting", "mine", str(tmp_path), f"{tmp_path}/rc", options, "() {  :", "}"]


@pytest.mark.parametrize("start", ["", "export BASH_ENV=$PWD/rc;"], ids=["plain", "with BASH_ENV"])
def test_a_login_shell_passes_over_a_real_slurm_of_the_host(shell, tmp_path, start):
    (tmp_path / "srun").write_text("#!/bin/sh\necho real")
    (tmp_path / "srun").chmod(0o755)
    (tmp_path / "rc").write_text("export ACTIVE=base")
    (tmp_path / "script").write_text("set -u; export ACTIVE=mine PATH=$PWD:/usr/bin:/bin; srun -n1 printenv ACTIVE")

    assert shell(f"{start} . job.sh; begin_job 1; env {shlex.join(SLURM_FUNCTIONS)} bash script") == "mine\n"


@pytest.mark.parametrize("wrapper", ["mpirun.sh", "without-bash/mpirun.sh", "with-bash-env/mpirun.sh"])
def test_mpirun_keeps_its_ranks_in_their_own_directories(shell, tmp_path, wrapper):
    (tmp_path / ".depalma/steps/bin").mkdir(parents=True)
    (tmp_path / ".depalma/steps/bin/mpirun").symlink_to(f"../../slurm/{wrapper}")
    (tmp_path / "mpirun").write_text('#!/bin/sh\nprintf "%s," "$@"')
    (tmp_path / "mpirun").chmod(0o755)
    mpirun, here = "PATH=$PWD/.depalma/steps/bin:$PWD:$PATH mpirun", "/proc/self/cwd"
    assert shell(f'{mpirun} "$PWD/a b" : c') == f"-wdir,{here},{here}/a b,:,-wdir,{here},c,"
    assert shell(f"{mpirun} --wdir=/x a") == "--wdir=/x,a,"
