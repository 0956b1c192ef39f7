"""Slurm scripts with several nodes, and the real programs, on hosts without ssh, DNS or a common directory."""

from __future__ import annotations

import hashlib
import json
import os
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from depalma.ctl.main import cli
from depalma.ctl.slurm.step_identity import write_identity
from tests.support.separate_hosts import separate_hosts

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]
PROGRAMS = Path(__file__).parent / "scripts" / "slurm"
TWO_NODES = "#!/bin/bash\n#SBATCH --nodes=2\n"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with separate_hosts(tmp_path_factory.mktemp("lab"), hosts=2) as made:
        yield made


@pytest.fixture
def call(lab, monkeypatch):
    """`call("squeue -h")` returns what depalmactl prints. It runs in this process, which costs no start of Python."""
    monkeypatch.chdir(lab.laptop)

    def run(line, stdin=None, code=0):
        result = CliRunner().invoke(cli, shlex.split(line), input=stdin, env=lab.client_environ)
        assert code in (None, result.exit_code), (line, result.output)
        return result.stdout.strip()

    yield run
    run("scancel --me")


@pytest.fixture
def signals(lab, request):
    """The directory of scripts/slurm/midway.py."""
    (lab.shared / request.node.name).mkdir()
    return lab.shared / request.node.name


@pytest.fixture
def submit(call, signals):
    """Submits a script for two nodes. `programs` is the environment whose programs it finds first."""

    def run(script, options="", programs=""):
        python = os.environ.get(f"DEPALMA_TEST_{programs}_PYTHON") if programs else sys.executable
        if not python:
            pytest.skip(f"DEPALMA_TEST_{programs}_PYTHON is not set")
        env = f"--env SIGNALS={signals} --env PATH={Path(python).parent}:/usr/bin:/bin"
        return call(f"submit {options} {env} --input {PROGRAMS}=programs -", TWO_NODES + script)

    return run


@contextmanager
def machine_named(lab, host, name):
    rename = ["nsenter", "--uts", f"--target={lab.pid(host)}", "hostname"]
    assert subprocess.check_output(rename, text=True) == f"{host}\n"
    subprocess.run([*rename, name], check=True)
    try:
        yield
    finally:
        subprocess.run([*rename, host], check=True)


def logs(call, job):
    return "\n".join(call(f"logs {stream} {job}.{member}") for member in (0, 1) for stream in ("", "--stderr"))


def output(call, job):
    """Returns the lines of a job, which has to succeed at its first attempt."""
    call(f"wait {job}", code=None)
    assert call(f"sacct -nXP -j {job} -o state,restarts") == "COMPLETED|0", logs(call, job)
    return call(f"logs {job}.0").splitlines()


@pytest.fixture
def kill_leader_midway(lab, call, signals, wait_until):
    def run(jobs, ranks):
        def paused():
            for job in call(f"squeue -h -t F,CD -o %i -j {','.join(jobs)}").split():
                pytest.fail(logs(call, job))
            return len(os.listdir(signals))

        wait_until(paused, ranks.__eq__, timeout_s=500)
        lab.kill_leader()
        (signals / "go").touch()

    return run


def test_torch_lightning_and_submitit_do_not_notice_a_new_leader(lab, call, submit, signals, kill_leader_midway):
    by_torchrun = """
nodes=($(scontrol show hostnames $SLURM_JOB_NODELIST))
head_ip=$(srun --nodes=1 --ntasks=1 -w "${nodes[0]}" hostname --ip-address)
srun torchrun --nnodes 2 --nproc_per_node 1 --rdzv_id $RANDOM --rdzv_backend c10d --rdzv_endpoint $head_ip:29500 \\
    programs/with_torch.py
"""
    by_ranks = """#SBATCH --ntasks-per-node=1
export MASTER_ADDR=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1) MASTER_PORT=12340
srun python programs/with_torch.py
"""
    by_lightning = "#SBATCH --ntasks-per-node=1\nsrun python programs/with_lightning.py"
    jobs = [submit(script, programs="TORCH") for script in (by_torchrun, by_ranks, by_lightning)]
    call("slurm install --shadow bin")
    env = lab.client_environ | {"PATH": f"{lab.laptop}/bin:{os.environ['PATH']}", "SIGNALS": str(signals)}
    command = [sys.executable, "-B", PROGRAMS / "with_submitit.py"]
    with subprocess.Popen(command, env=env, cwd=lab.shared, stdout=subprocess.PIPE, text=True) as submitit:
        try:
            kill_leader_midway(jobs, ranks=8)
            assert submitit.communicate(timeout=100)[0] == "world: ['h1', 'h2']\n"
        finally:
            submitit.kill()
    for job in jobs:
        assert "world: ['h1', 'h2']" in output(call, job)


def test_mpi_has_one_world_and_does_not_notice_a_new_leader(call, submit, kill_leader_midway):
    script = """#SBATCH --ntasks-per-node=2 --overcommit
PATH=$(dirname $(which python)):$PATH  # as `module load` does
{} python -m mpi4py programs/with_mpi.py
"""
    launchers = [("MPICH", "srun"), ("MPICH", "mpirun"), ("OPENMPI", "mpirun --allow-run-as-root")]
    jobs = [submit(script.format(launcher), programs=mpi) for mpi, launcher in launchers]
    kill_leader_midway(jobs, ranks=12)
    for job in jobs:
        assert output(call, job) == ["world: ['h1', 'h1', 'h2', 'h2']"]


def test_mpi_on_one_host_that_is_not_named_like_its_machine(lab, call, submit):
    script = "{} python -c 'from mpi4py import MPI; assert MPI.COMM_WORLD.size == 2'"
    launchers = [("MPICH", "srun"), ("MPICH", "mpirun"), ("OPENMPI", "mpirun --allow-run-as-root")]
    one_node = "#SBATCH --nodes=1 --ntasks=2\n"
    with machine_named(lab, "h1", "localhost"):
        for job in [submit(one_node + script.format(launcher), "--on-host h1", mpi) for mpi, launcher in launchers]:
            assert output(call, job) == []


def test_open_mpi_under_srun_fails_and_an_abort_ends_all_ranks(call, submit):
    start = "srun python -c 'from mpi4py.MPI import COMM_WORLD as world; "
    refused = submit(start + "print(world.size)' || echo failed", programs="OPENMPI")
    aborted = submit(start + "import time; world.rank and world.Abort(7); time.sleep(900)'; echo $?", programs="MPICH")
    assert output(call, refused) == ["failed"]
    assert "start-this-program-with-mpirun" in logs(call, refused)
    assert output(call, aborted) == ["7"]


def test_steps_have_slurms_variables_streams_and_exit_codes(lab, call, submit):
    script = """#SBATCH --ntasks=3 --mem=500M
echo $SLURM_JOB_NUM_NODES $SLURM_TASKS_PER_NODE $SLURM_JOB_CPUS_PER_NODE ${RANK-none}
echo $(scontrol show hostnames) $(hostname)
say() { echo $(hostname) $SLURM_NODEID $SLURM_LOCALID ${SIGNALS-unset} $(ls $MINE $1 midway.py | wc -l); }
export -f say; cd programs; export MINE=$PWD/with_mpi.py; unset SIGNALS
srun -l bash -c "say $PWD/with_torch.py" | sort
srun -m cyclic -o %t.%n.%N sh -c 'exit $((SLURM_PROCID % 2 * 5))'; echo $? ?.?.*; rm ?.?.*
seq 500000 | srun -r1 -n1 cat | md5sum
srun seq 30000 | sort | uniq -c | grep -c '^ *3 '
seq 500000 | srun wc -l | uniq -c | xargs
srun --export=NONE sh -c 'echo ${MINE-none} ${RANK-none} $OMP_NUM_THREADS' | uniq
srun yes | head -n 1
srun -r1 -n1 srun -w $SLURMD_NODENAME sh -c 'hostname; sleep 900 &'
srun -K sh -c '[ $SLURM_NODEID = 0 ] && sleep 900'; echo $?
srun -o /dev/full sh -c 'echo x; sleep 900'; echo $?
srun -r1 -n1 nosuch; echo $?
"""
    job = submit(script)
    said = output(call, job)
    first, second = call(f"squeue -h -t all -j {job} -o %N").split(",")
    assert said == [
        "2 2,1 2(x2) none",
        " ".join(map(lab.network.address, (first, second, first))),
        f"0: {first} 0 0 unset 3",
        f"1: {first} 0 1 unset 3",
        f"2: {second} 1 0 unset 3",
        f"5 0.0.{first} 1.1.{second} 2.0.{first}",
        hashlib.md5(subprocess.check_output(["seq", "500000"])).hexdigest() + "  -",
        "30000",
        "3 500000",
        "none none 2",
        "y",
        first,
        "143",
        "1",
        "127",
    ]
    assert f"{second}: task 1: Exited with exit code 5" in logs(call, job)
    assert "Traceback" not in logs(call, job)
    assert call(f"sacct -nXP -j {job} -o jobid,nnodes,alloctres") == f"{job}|2|cpu=4,mem=1000M,node=2"


def test_steps_in_the_background_spread_and_get_signals_and_end_with_srun(call, submit, wait_until):
    script = """
listen='trap "echo USR1 $DEPALMA_HOST" USR1; flock held sh -c "echo ready; sleep 900" & until wait; do :; done'
srun -n1 bash -c "$listen" & srun -n1 bash -c "$listen" &
trap 'kill -9 $(jobs -p)' USR2; wait
srun -r1 -n1 flock held echo free
"""
    job = submit(script)
    wait_until(lambda: call(f"logs {job}.0", code=None), "ready\nready".__eq__)
    assert call("squeue -h -o '%i %t %D %C'") == f"{job} R 2 2"
    call(f"scancel -s USR1 {job}")
    wait_until(lambda: sorted(call(f"logs {job}.0").splitlines()[2:]), ["USR1 h1", "USR1 h2"].__eq__)
    call(f"scancel --batch -s USR2 {job}")
    assert output(call, job)[4:] == ["free"]


SAVING_RANKS = """
cat >rank.py <<'END'
import os, pathlib, signal, sys, time
saved, rank = pathlib.Path(os.environ["DEPALMA_CHECKPOINT"], "saved"), os.environ["SLURM_PROCID"]
if "SLURM_RESTART_COUNT" in os.environ:
    print("resumed" if saved.exists() else "the save is lost")
    sys.exit()
def save(*_):
    time.sleep(2 if sys.argv[1:] else 0)  # This is longer than srun waits for the output of what a task leaves.
    print("saving", flush=True)
    if rank == "0":
        saved.touch()
    sys.exit()
for number in signal.SIGTERM, signal.SIGUSR1:
    signal.signal(number, save)
pathlib.Path(os.environ["SIGNALS"], rank + "-" + os.environ["DEPALMA_HOST"]).touch()
while True:
    time.sleep(0.1)
END
srun python -c "$(cat rank.py)"
echo done
"""


WRAPPERS = {
    "none": "",
    "plain": """sh -c '"$@" wrapped; true' sh""",
    "trap": """sh -c 'trap "exit 0" TERM; "$@" wrapped & wait' sh""",
}


@pytest.mark.parametrize("wrapper", WRAPPERS.values(), ids=WRAPPERS)
def test_a_save_on_sigterm_is_committed(call, submit, signals, wait_until, wrapper):
    job = submit(SAVING_RANKS.replace("\nsrun ", f"\nsrun {wrapper} "), "--checkpoint state --grace 1h")
    wait_until(lambda: len(list(signals.iterdir())) == 2)
    call(f"scontrol requeue {job}")
    call(f"wait --timeout 60 {job}")
    assert "resumed" in call(f"logs {job}.0")


def test_srun_does_not_wait_for_what_a_killed_task_leaves_while_the_job_goes_on(call, submit):
    job = submit("srun sh -c 'sleep 900 & kill $$'; true", "--checkpoint state")
    call(f"wait --timeout 60 {job}")


REQUEUES = {
    "script": "scontrol requeue $SLURM_JOB_ID; sleep 900",
    "program": """python -c "import os; os.system('scontrol requeue $SLURM_JOB_ID; sleep 900')"; true""",
}


@pytest.mark.parametrize("requeue", REQUEUES.values(), ids=REQUEUES)
@pytest.mark.parametrize("commit", ["", "depalmactl checkpoint; "], ids=["uncommitted", "committed"])
def test_a_job_that_requeues_itself_keeps_what_it_has_saved(call, submit, requeue, commit):
    requeue = commit + requeue
    script = f'[ -z "$SLURM_RESTART_COUNT" ] || exec ls $DEPALMA_CHECKPOINT\ntouch $DEPALMA_CHECKPOINT/saved\n{requeue}'
    job = submit(script, "--checkpoint state")
    call(f"wait --timeout 60 {job}")
    assert call(f"logs {job}.0") == "saved"
    assert "Warning" not in call(f"show {job}")


def test_a_script_that_requeues_itself_in_its_trap_keeps_its_save(call, submit):
    script = """[ -z "$SLURM_RESTART_COUNT" ] || exec ls $DEPALMA_CHECKPOINT
trap 'touch $DEPALMA_CHECKPOINT/saved; scontrol requeue $SLURM_JOB_ID; exit 0' USR1
sleep 900 & kill -USR1 $$; wait"""
    job = submit(script, "--checkpoint state")
    call(f"wait --timeout 60 {job}")
    assert call(f"logs {job}.0") == "saved"


def test_a_requeue_says_why_its_save_was_dropped(call, submit, signals, wait_until):
    commit = "touch $DEPALMA_CHECKPOINT/earlier; depalmactl checkpoint; set -e"
    script = SAVING_RANKS.replace("saved.touch()", "sys.exit(3)").replace("\nsrun ", f"\n{commit}\nsrun ")
    job = submit(script, "--checkpoint state")
    wait_until(lambda: len(list(signals.iterdir())) == 2)
    call(f"scontrol requeue {job}")
    wait_until(lambda: call(f"show {job}.0"), lambda shown: "not committed: it exited with 3" in shown)
    call(f"cancel {job}")


WARNED = {
    "steps": "#SBATCH --signal=USR1@3600" + SAVING_RANKS,
    "script": "#SBATCH --signal=B:USR1@3600\ntrap 'scontrol requeue $SLURM_JOB_ID' USR1"
    + SAVING_RANKS.replace("\necho done", " & wait"),
}


@pytest.mark.parametrize("script", WARNED.values(), ids=WARNED)
@pytest.mark.parametrize("rank", [0, 1])
def test_all_ranks_are_warned_when_one_node_is_drained(call, submit, signals, wait_until, rank, script):
    job = submit(script, "--checkpoint state")
    wait_until(lambda: len(list(signals.iterdir())) == 2)
    host = next(signals.glob(f"{rank}-*")).name.removeprefix(f"{rank}-")
    wait_until(lambda: call("squeue -h -o %t"), "R".__eq__)  # The ranks may start before the leader hears of it.
    call(f"host drain {host} --deadline 1s")
    try:
        wait_until(lambda: call("squeue -h -o %t"), "PD".__eq__)
    finally:
        call(f"host undrain {host}")
    call(f"wait --timeout 60 {job}")
    assert "resumed" in call(f"logs {job}.0")


def test_a_step_daemon_serves_only_the_key_of_its_job(call, submit, signals):
    write_identity(str(signals / "other"), "the secret of another job")
    script = """
own=$DEPALMA_SCRATCH/.depalma/steps/identity; cp $own $own.right
{ cat $SIGNALS/other; sed -n '/BEGIN CERT/,$p' $own.right; } > $own  # srun still trusts the daemon
srun -r1 -n1 echo started || echo refused
mv $own.right $own; srun -r1 -n1 echo started
"""
    assert output(call, submit(script)) == ["refused", "started"]


def test_each_task_of_an_array_has_two_nodes_and_can_requeue_itself(call, submit):
    script = """#SBATCH --array=3-5%1 --hold
[[ $SLURM_ARRAY_TASK_ID == 3 || $SLURM_RESTART_COUNT ]] ||
    srun -r1 -n1 sh -c 'scontrol requeue $SLURM_JOB_ID; sleep 900'
srun sh -c 'exit $((SLURM_NODEID * SLURM_ARRAY_TASK_ID))'
"""
    job = submit(script)
    assert call("squeue -h -o '%i %D'") == f"{job}_[3-5] 2"
    call(f"scancel {job}_4")
    call(f"release {job}")
    call(f"wait {job}", code=3)
    assert call(f"sacct -nXP -j {job} -o jobid,state,exitcode,restarts").split() == [
        f"{job}_3|FAILED|3:0|0", f"{job}_4|CANCELLED|0:0|0", f"{job}_5|FAILED|5:0|1",
    ]  # fmt: skip


def test_a_rank_on_another_node_is_limited_and_accounted_for(call, submit):
    script = """#SBATCH --mem=200M
srun -r1 -n1 python -c 'kept = b"x" * 110_000_000'
srun -r1 -n1 python -c 'kept = b"x" * 300_000_000; import time; time.sleep(900)'
"""
    job = submit(script)
    call(f"wait {job}", code=None)
    state, peak = call(f"sacct -nP -j {job}.batch -o state,maxrss --units M").split("|")
    assert state == "OUT_OF_MEMORY"
    assert float(peak.removesuffix("M")) > 100


def test_srun_from_a_shell_spans_the_sandboxes_of_a_user(lab, call):
    Path("token").write_text(json.loads(call("user add ann -o json"))["token"])
    done = lab.ctl("--token-file", "token", "srun", "-N2", "hostname")
    assert sorted(done.stdout.split()) == ["h1", "h2"]


def test_a_job_ends_with_its_script(call, submit):
    job = submit("srun sh -c 'echo ready; sleep 900' > >(head -n 2 > seen) & until [ -s seen ]; do sleep 0.1; done")
    assert output(call, job) == []
    assert call(f"logs --stderr {job}.1") == ""


def test_names_that_resolve_on_all_nodes_are_kept(lab, call, submit):
    files = {path: path.read_text() for path in lab.directory.glob("disks/*/hosts")}
    try:
        for path in files:
            path.write_text("".join(f"{lab.network.address(host)} {host}\n" for host in lab.agents))
        assert sorted(output(call, submit("scontrol show hostnames"))) == ["h1", "h2"]
    finally:
        for path, text in files.items():
            path.write_text(text)


def test_the_lease_ends_the_ranks_of_a_host_that_is_cut_off_and_the_job_runs_again(
    lab, call, submit, signals, wait_until
):
    job = submit("[[ $SLURM_RESTART_COUNT ]] || srun -r1 -n1 flock $SIGNALS/held sh -c 'hostname; sleep 900'")
    host = wait_until(lambda: call(f"logs {job}.0", code=None))
    lab.network.cut(host, lab.masters)
    subprocess.run(["flock", signals / "held", "true"], timeout=100, check=True)
    lab.heal()
    call(f"wait {job}")
    assert call(f"sacct -nXP -j {job} -o state,restarts") == "COMPLETED|1"
