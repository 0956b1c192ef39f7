"""Scripts as files, Slurm's scripts and commands, and docs/coming-from.md, on a real cluster."""

from __future__ import annotations

import os
import re
import shlex
import string
import subprocess
import sys
from glob import glob
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from depalma.client.connecting.login import login_name
from depalma.ctl.main import cli
from depalma.model.submission import slurm_task_ids
from tests.system.calm import START_S, STEADY

DOCS = Path(__file__).parents[2] / "docs"


@pytest.fixture(scope="module")
def cluster(start_cluster):
    lab = yaml.safe_load(re.search(r"```yaml\n(.*?)```", (DOCS / "slurm.md").read_text(), re.DOTALL)[1])["settings"]
    lab["slurm"]["account=physics"] = ""
    made = start_cluster(masters=1, agents=1, slots=4, settings=STEADY | lab, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def call(environment, tmp_path, monkeypatch):
    """`call("squeue -h")`: depalmactl in this process, which costs no start of Python."""
    monkeypatch.chdir(tmp_path)

    def run(line, stdin=None, code=0, **env):
        words = [name for word in shlex.split(line) for name in (word[:1] == "*" and glob(word)) or [word]]
        result = CliRunner().invoke(cli, words, input=stdin, env=environment | env)
        assert result.exit_code == code, (line, result.output)
        return result

    return run


@pytest.fixture
def bash(environment, tmp_path):
    def run(text):
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        done = subprocess.run(
            ["bash", "-ec", f"exec 2>&1 </dev/null\n{text}"], env=environment | {"PATH": path}, cwd=tmp_path,
            capture_output=True, text=True, timeout=110, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout
        return done.stdout

    return run


def test_the_page_for_newcomers(fresh_cluster, environment, bash, call):
    own = fresh_cluster(masters=1, agents=1, settings=STEADY)
    environment.update(DEPALMA_MASTERS=own.masters[0], DEPALMA_TOKEN_FILE=own.token_file)
    page = (DOCS / "coming-from.md").read_text()
    for block, cell in re.findall(r"```console\n(.*?)```|\| `depalmactl ([^`]*)` \|", page, re.DOTALL):
        if cell:
            call(cell)
        else:
            assert bash("".join(re.findall(r"(?m)^[$>] (.*\n)", block))) == re.sub(r"(?m)^[$>] .*\n", "", block)
    assert Path("fit-3.count").read_text() == "1 fit-3.out\n"


def test_a_large_python_script_spawns_itself(call):
    Path("helper.py").write_text("N = 7\n")
    script = (
        f"#!{sys.executable}\n# {'x' * 300_000}\nimport multiprocessing, os, sys, helper\n"
        "def square(n): return n * n\n"
        "if __name__ == '__main__':\n"
        "    with multiprocessing.get_context('spawn').Pool(1) as pool:\n"
        "        print(pool.apply(square, [helper.N]), os.path.getsize(__file__), sys.argv[1:])\n"
    )
    job = call("submit --wait - 'a b' {}", script).stdout.strip()
    assert call(f"logs {job}").stdout == f"49 {len(script)} ['a b', '{{}}']\n"
    assert call(f"squeue -h -t all -j {job} -o %o").stdout == "script a b {}\n"


def test_each_task_of_an_array_has_its_index_under_slurms_name(call):
    Path("job.sh").write_text('#!/bin/bash\ntouch "fold-${SLURM_ARRAY_TASK_ID-none}"\n')
    for options in ("--array 1,2,7", ""):
        call(f"submit --wait {options} job.sh")
    assert sorted(glob("fold-*")) == ["fold-1", "fold-2", "fold-7", "fold-none"]


def test_a_copy_runs_a_slurm_script_with_other_cpus_and_another_array(call):
    call("sbatch -W -c 1 -a 1,3 -o %a.out --wrap 'srun printenv SLURM_CPUS_PER_TASK SLURM_ARRAY_TASK_ID'")
    call("submit --wait --like last --cpus 2 --array 4,6")
    assert [lines_of(f"{index}.out") for index in (3, 6)] == [["1", "3"], ["2", "6"]]


def test_a_script_that_is_edited_while_it_waits_writes_under_its_own_name(call):
    Path("fit.py").write_text("from pathlib import Path\nPath(__file__).with_suffix('.csv').write_text('sent')\n")
    job = call("submit --hold fit.py").stdout.strip()
    Path("fit.py").write_text("raise SystemExit('edited')")
    call(f"release {job}")
    call(f"wait {job}")
    assert (sorted(os.listdir()), lines_of("fit.csv")) == (["fit.csv", "fit.py"], ["sent"])


def test_a_script_is_reused_by_its_text_and_its_array_wherever_it_lies(call, tmp_path, monkeypatch):
    def is_reused(line):
        job = call(line).stdout.strip()
        return bool(yaml.safe_load(call(f"show {job}.0 -o json").stdout)["reused_from"])

    for checkout, text, expected in (("a", "true", False), ("a", ":", False), ("b", ":", True)):
        (tmp_path / checkout).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / checkout)
        Path("job.sh").write_text(text)
        assert is_reused("submit --wait --reuse --in-scratch job.sh") == expected
    Path("job.sh").write_text("#DEPALMA --reuse --in-scratch\n#SBATCH --export=NONE\ntrue")
    arrays = ("1,3,9", "1,3,9", "1,4,9")
    assert [is_reused(f"sbatch -W --parsable -o none -a {array} job.sh") for array in arrays] == [0, 1, 0]


def test_pipes_functions_and_srun_from_a_shell(bash):
    said = bash(
        'inner() { echo "in $1"; }; outer() { inner "$1"; }; export -f inner outer\n'
        "depalmactl submit -q --wait <(echo 'outer script > made') > /dev/null; cat made\n"
        "depalmactl run -q outer run\n"
        "echo piped | depalmactl srun -l bash -c 'outer $(cat); exit 3' 2> /dev/null || echo $?\n"
    )
    assert said == "in script\nin run\n0: in piped\n3\n"


@pytest.mark.parametrize(
    ("line", "variable"),
    [
        ("srun true", "SLURM_TASK_PROLOG"),
        ("sbatch --wrap true", "PYXIS_CONTAINER_IMAGE"),
        ("squeue", "SQUEUE_LICENSES"),
    ],
)
def test_a_variable_of_slurm_that_is_not_read_is_refused(call, line, variable):
    assert f"{variable} is not supported; unset it" in call(line, code=1, **{variable: "x"}).stderr


def test_no_command_takes_another_cluster_for_this_one(call):
    job = call("sbatch --parsable --hold --wrap true").stdout.strip()
    for line in (f"scancel {job}", f"scontrol release {job}", "sbatch --wrap true"):
        assert "context use" in call(line.replace(" ", " -M other ", 1), code=1).stderr
        assert "context use" in call(line, code=1, SLURM_CLUSTERS="other").stderr
    assert call(f"squeue -hj {job} -o %r").stdout == "JobHeldUser\n"
    call(f"scancel {job}")


def test_an_ordinary_script_draws_no_word_and_gets_the_same_variables_by_any_command(bash, tmp_path):
    said = bash(
        """cat > job.sh <<'END'
#!/bin/bash
#SBATCH --partition=compute --qos=long --account=chem --exclusive --hint=nomultithread
#SBATCH --mail-type=NONE --switches=1 --exclude=node[17-19] -o all --open-mode=append
srun --mem=100 --cpu-bind=cores --time=5 printenv MINE
END
chmod +x job.sh; export MINE=exported
depalmactl sbatch -QW job.sh; depalmactl submit -q --wait job.sh > /dev/null; depalmactl run -q ./job.sh; cat all"""
    )
    assert said == f"stderr goes to {tmp_path}/all\n" + "exported\n" * 3


def test_there_is_no_substitute_for_module(call):
    call("sbatch -W --export=NONE --wrap 'module load solver'", code=127)


def test_srun_waits_for_a_slow_pipe_unless_it_is_told_not_to_read(bash):
    assert bash("{ sleep 3; seq 9; } | depalmactl srun -Q -n2 wc -l") == "9\n9\n"
    assert bash("mkfifo open; depalmactl srun -Q --input=none wc -l 0<> open") == "0\n"


def test_each_task_gets_all_of_a_pipe_although_another_reads_nothing(call):
    script = """
seq 300000 | srun sh -c '[ $SLURM_PROCID = 0 ] || until [ -e done ]; do sleep 0.1; done; wc -l; touch done'
yes | srun head -n 1
mkfifo open; srun echo ended 0<> open
srun --time=0:01 sleep 600 2> /dev/null; echo $?
"""
    call("sbatch -W -n2 -o out", script)
    assert lines_of("out") == ["300000", "300000", "y", "y", "ended", "ended", "143"]


def test_a_nested_job_gets_what_the_program_has_set_and_nothing_of_its_task(call, tmp_path):
    Path("inner.py").write_text(
        "import os, depalma\n"
        "with depalma.Client() as client:\n"
        "    client.command(['sh', '-c', 'env > by-python'], env=os.environ, cwd=os.getcwd()).wait()\n"
    )
    script = (
        "export OWN=1 MKL_NUM_THREADS=7\n"
        f"srun -n2 sh -c '[ $SLURM_PROCID = 0 ] || {{ {sys.executable} inner.py\n"
        f"{sys.executable} -m depalma.ctl sbatch -W -o by-sbatch --wrap env; }}'\n"
    )
    call("sbatch -W -n2 -J outer -o out", script, OUTER="1", PATH=f"/of/user:{os.environ['PATH']}")
    for name in ("by-python", "by-sbatch"):
        seen = dict(re.findall(r"(?m)^(\w+)=(.*)", Path(name).read_text()))
        assert [seen.get(name) for name in ("OUTER", "OWN", "MKL_NUM_THREADS", "OMP_NUM_THREADS")] == [*"1171"]
        assert not seen.keys() & {"PMI_RANK", "PMI_SIZE", "SLURM_NTASKS", "SLURM_STEP_ID", "DEPALMA_STEP"}
        assert "/of/user:" in seen["PATH"]
        assert seen["PATH"].count("/.depalma/slurm") == (name == "by-sbatch")


def test_scancel_spares_a_job_about_which_slurm_would_ask(bash):
    said = bash(
        "job=$(depalmactl sbatch --parsable --hold --wrap true)\n"
        "SCANCEL_INTERACTIVE=true depalmactl scancel $job 2>&1 || depalmactl squeue -h -j $job -o %T\n"
        "SCANCEL_INTERACTIVE=false depalmactl scancel $job\n"
    )
    assert said.endswith("is not supported; unset it\nPENDING\n")


def test_sinfo_takes_its_partition_from_a_variable(bash):
    assert bash("depalmactl sinfo -h") != bash("SINFO_PARTITION=nowhere depalmactl sinfo -h")


def test_an_array_with_gaps_from_submission_to_accounting(call):
    Path("job.sh").write_text(
        "#!/bin/bash\n#SBATCH -J gaps -a 2,3,10,11 -H -p short --mem-per-cpu=200 -c 2 -o logs/%x.%3a.%j\n"
        'cd "$SLURM_SUBMIT_DIR"; echo $PWD $MINE ${DEPALMA_TOKEN_FILE-unset} $SLURM_MEM_PER_CPU\n'
        "echo $SLURM_JOB_ID $SLURM_ARRAY_TASK_COUNT $SLURM_ARRAY_TASK_MAX >&2; exit $((SLURM_ARRAY_TASK_ID % 2))\n"
    )
    result = call("sbatch --parsable job.sh", MINE="exported", LATIN="gr\udcfcn")
    job = result.stdout.strip()
    assert result.stderr == ""
    Path("job.sh").write_text("edited while it waits")
    call(f"scancel {slurm_task_ids.encode(int(job), 11)}")
    assert call("squeue -hp short -o '%i %l %C %m'").stdout == f"{job}_[2-3,10] 1:00:00 2 400M\n"
    call(f"release {job}")
    call(f"wait {job}", code=1)
    own = slurm_task_ids.encode(int(job), 10)
    assert Path(f"logs/gaps.010.{own}").read_text() == f"{Path.cwd()} exported unset 200\n{own} 4 11\n"
    assert call(f"sacct -nXP -j {job} -o jobid,state,exitcode").stdout.split() == [
        f"{job}_2|COMPLETED|0:0", f"{job}_3|FAILED|1:0", f"{job}_10|COMPLETED|0:0", f"{job}_11|CANCELLED|0:0",
    ]  # fmt: skip
    assert f"logs/gaps.003.{slurm_task_ids.encode(int(job), 3)}" in call(f"show {job}").stdout


def test_what_nextflow_and_snakemake_ask(call, wait_until):
    Path(".command.run").write_text(
        "#!/bin/bash\n#SBATCH -J nf-a_(1)\n#SBATCH -o .command.log\n#SBATCH --no-requeue\n#SBATCH --signal B:USR2@30\n"
        "#SBATCH -t 01:00:00\n#SBATCH -p elsewhere\nsleep 600\n"
    )
    first = re.fullmatch(r"Submitted batch job (\d+)\n", call("sbatch .command.run").stdout)[1]
    status = f"squeue --noheader -o '%i %t' -t all -p elsewhere -u {login_name()}"
    wait_until(lambda: call(status).stdout, f"{first} R\n".__eq__)
    assert call("sinfo -o %P").stdout == "PARTITION\nall*\nshort\n"
    assert call("sinfo -p all").stdout == (
        "PARTITION AVAIL  TIMELIMIT  NODES  STATE NODELIST\nall*         up   infinite      1    mix h1\n"
    )
    second = call(
        f"sbatch --parsable --job-name uuid --export=ALL --comment rule -p all --ntasks=1 -d afterany:{first} "
        "--wrap='srun -n1 --cpu-bind=q --cpus-per-task 1 echo ${SLURM_ARRAY_TASK_ID-alone}'"
    ).stdout.strip()
    assert call("squeue '--format=%i|%T|%r' --states=all -h --name uuid").stdout == f"{second}|PENDING|Dependency\n"
    call(f"scancel {first} --clusters=all")
    call(f"wait {second}")
    assert call(status).stdout == f"{first} CA\n"
    assert Path(f"slurm-{second}.out").read_text() == "alone\n"
    sacct = "sacct -X --parsable2 --clusters all --noheader --format=JobIdRaw,State --starttime 2020-01-01T00:00"
    assert call(f"{sacct} --endtime now --name uuid").stdout == f"{second}|COMPLETED\n"
    assert call(f"sacct -bj {second}").stdout.splitlines() == [
        "JobID             State ExitCode ",
        "------------ ---------- -------- ",
        f"{second:12}  COMPLETED      0:0 ",
        f"{second + '.batch':12}  COMPLETED      0:0 ",
    ]
    for line in (
        "sacct -l --units=G",
        "squeue -l -t all",
        "squeue -t all -O jobid,timeleft:.9",
        "sinfo -Nl",
        "sinfo -s",
    ):
        assert len(call(line).stdout.splitlines()) > 2
    for line in (
        "squeue -j 999",
        "squeue -o %~",
        "scancel",
        "scancel -s NOSUCH 1",
        "sacct -o zz",
        "sbatch no",
        "sinfo -y",
    ):
        assert call(line, code=1).stderr.startswith(f"{line.split()[0]}: error: ")


def test_a_singleton_waits_for_its_namesake_which_begins_later(call):
    for option in ("--begin=now+1hour", "--dependency=singleton"):
        call(f"sbatch -J one {option} --wrap true")
    assert call("squeue -hn one -o %r").stdout == "BeginTime\nDependency\n"
    call("scancel -n one")
    assert call("squeue -hn one").stdout == ""


def test_a_second_run_truncates_unless_it_is_to_append(call):
    Path("in").write_text("x\n")
    for more, expected in (("", "x\n"), ("", "x\n"), ("--open-mode=append", "x\n" * 2), ("-a 1-2", "x\n" * 4)):
        call(f"sbatch -W -i in -o out {more} --wrap cat")
        assert Path("out").read_text() == expected


def test_the_script_is_none_of_its_outputs(call):
    job = call("submit --wait --output=* -", "#SBATCH -n1\nsrun touch made").stdout.strip()
    call(f"result {job} --output fetched")
    assert [path.name for path in Path("fetched").rglob("*") if path.is_file()] == ["made"]


@pytest.mark.parametrize("number", [10, 34])  # agents send USR1; a signal that they do not know, the prologue
def test_a_signal_comes_before_the_time_limit(call, number):
    call(f"sbatch -W -t 10 --signal=B:{number}@598 --wrap 'trap \"exit 7\" {number}; sleep 600 & wait'", code=7)


def test_a_script_runs_in_the_sandbox_of_its_user(call, tmp_path):
    token = yaml.safe_load(call("user add ann -o json").stdout)["token"]
    (tmp_path / "token").write_text(token)
    script = '#!/bin/bash\n#SBATCH -n 2\ntest -f "$0" && srun -l printenv SLURM_JOB_USER | sort\n'
    job = call("--token-file token submit --wait -", script).stdout.strip()
    assert call(f"logs {job}").stdout == "0: ann\n1: ann\n"
    assert call("--token-file token squeue --me -h -t all -o %i").stdout == f"{job}\n"


def test_no_other_slurm_is_hidden_unasked(call, tmp_path):
    (tmp_path / "sacct").write_text("real")
    (tmp_path / "sacct").chmod(0o755)
    assert "--shadow" in call("slurm install bin", code=1, PATH=str(tmp_path)).stderr
    call("slurm install --shadow .", code=1)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["real"]
    for _ in range(2):
        call("slurm install bin", PATH=str(tmp_path / "bin"))


def test_repeated_options_add_up_in_sacct_and_replace_each_other_in_squeue(call):
    one, two = (call(f"sbatch --parsable -H -J {name} --wrap true").stdout.strip() for name in ("rep1", "rep2"))
    assert call(f"squeue -h -j {one} -j {two} -o %j").stdout == "rep2\n"
    call(f"scancel {one}")
    for choice in (f"-j {one} --jobs={two}", f"--name rep1 --name rep2 -s CA -s PD -u {login_name()} -u other"):
        assert call(f"sacct -nP {choice} -o JobName -o State").stdout == "rep1|CANCELLED\nrep2|PENDING\n"
    call(f"scancel {two}")


def test_every_format_letter_is_known_and_scontrol_shows_and_releases_a_job(call):
    first = call("sbatch --parsable -H --wrap true").stdout.strip()
    job = call(
        f"sbatch --parsable -t 5 -d afterok:{first} -w h1 --wrap 'scontrol show job $SLURM_JOB_ID'"
    ).stdout.strip()
    assert call(f"squeue -hj {job} -o '%Z %E %n'").stdout == f"{Path.cwd()} afterok:{first} h1\n"
    assert (
        call(f"squeue -j {job} -o %all").stdout == call(f"squeue -j {job} -o %{'|%'.join(string.ascii_letters)}").stdout
    )
    assert call(f"sinfo -hp all -o %{'|%'.join('aAbBcCdDeEfFgGhHiIlLmMnNoOpPrRsStTuUvVwXYzZ')}").stdout.count("|") == 42
    assert f"|{Path.cwd()}" in call(f"sacct -Pj {job} -o ALL").stdout
    assert "JobState=PENDING Reason=Dependency" in call(f"scontrol -o show jobid={job}").stdout
    for line in ("show job 99999", f"hold {job}_1", "release", "reboot", ""):
        assert call(f"scontrol {line}", code=1).stderr.startswith("scontrol: error: ")
    call(f"scontrol release {first}")
    call(f"wait {job}")
    assert {f"JobId={job}", "TimeLimit=00:05:00"} < set(Path(f"slurm-{job}.out").read_text().split())


def test_the_accounts_are_those_of_the_labs_setting(call):
    assert call("sacctmgr -n -s list user ann format=account%256").stdout.split() == ["physics"]
    assert call("sacctmgr show assoc where user=ann format=User,Account -P").stdout == "User|Account\nann|physics\n"
    assert call("sshare -U --format Account%256 --noheader").stdout.split() == ["physics"]
    call("sacctmgr add account other", code=1)


@pytest.mark.parametrize(
    ("options", "said"),
    [("", "-/- 1/-"), ("-n 2", "2/- 2/- 2/-"), ("-c 2", "-/2 1/2")],
)
def test_tasks_and_cpus_per_task_are_set_only_if_they_were_asked_for(call, options, said):
    line = "echo ${SLURM_NTASKS--}/${SLURM_CPUS_PER_TASK--}"
    call(f"sbatch -W -o out {options}", f"{line}; srun sh -c '{line}'")
    assert Path("out").read_text().split() == said.split()


def test_sbatch_waits_with_the_exit_codes_of_slurm(call):
    call("sbatch --wait --wrap 'kill -9 $$'", code=1)
    call("sbatch --wait --array 2-4 --wrap 'exit $SLURM_ARRAY_TASK_ID'", code=4)


def test_an_id_that_has_come_round_never_cancels_by_guessing(call):
    array = "sbatch --parsable -H -a 200000-200001 --wrap true"
    older = int(call(array).stdout)
    own = slurm_task_ids.encode(older, 200_000)
    between = {
        f"j{number}": {"command": "true", "hold": True} for number in range(slurm_task_ids.decode(own).period - 1)
    }
    Path("graph").write_text(yaml.safe_dump({"jobs": between}))
    call("submit -f graph")
    newer = int(call(array).stdout)

    assert f"{older}_200000 or {newer}_200000" in call(f"scancel {own}", code=1).stderr
    call(f"cancel {older}-{newer - 1}")
    call(f"scancel {own}")
    assert call(f"squeue -hj {newer} -o %K").stdout == "200001\n"
    call(f"cancel {newer}")


def lines_of(name):
    return Path(name).read_text().split() if Path(name).exists() else []


def test_scancel_signals_the_steps_or_the_script_or_all(call, wait_until):
    Path("listen").write_text(
        'for name in USR1 USR2 WINCH; do trap "echo $who:$name" $name; done\n'
        "sleep 600 & echo ready; until wait; do :; done\n"
    )
    job = call("sbatch --parsable -o out", "who=step srun bash listen & who=script; . ./listen").stdout.strip()
    wait_until(lambda: lines_of("out"), ["ready", "ready"].__eq__)
    for options, heard in (("-s USR1", "step:USR1"), ("-b --signal=SIGUSR2", "script:USR2")):
        before = lines_of("out")
        call(f"scancel {options} {job}")
        wait_until(lambda: lines_of("out"), [*before, heard].__eq__)
    call(f"scancel --full -s 28 {job}")
    wait_until(lambda: sorted(lines_of("out")[4:]), ["script:WINCH", "step:WINCH"].__eq__)
    call(f"scancel -s KILL {job}")
    wait_until(lambda: call(f"sacct -nXPj {job} -o state").stdout, "CANCELLED\n".__eq__)


def test_a_task_of_a_user_signals_and_requeues_itself_and_no_other(call, tmp_path):
    (tmp_path / "token").write_text(yaml.safe_load(call("user add bob -o json").stdout)["token"])
    script = """#!/bin/bash
#SBATCH --requeue --array=3,7
echo "$SLURM_ARRAY_TASK_ID:${SLURM_RESTART_COUNT-first}"
[[ $SLURM_ARRAY_TASK_ID == 7 && -z $SLURM_RESTART_COUNT ]] || exit 0
trap 'scontrol requeue ${SLURM_ARRAY_JOB_ID}_7; exit 1' USR1
scancel --batch --signal USR1 $SLURM_JOB_ID || exit
while sleep 0.1; do :; done
"""
    job = call("--token-file token submit --wait -", script).stdout.strip()
    assert [call(f"logs {job}.{index}").stdout for index in (0, 1)] == ["3:first\n", "7:1\n"]


@pytest.mark.long
def test_an_attempt_that_is_returned_unstarted_is_no_restart(fresh_cluster, environment, call, wait_until):
    own = fresh_cluster(masters=1, agents=1, settings=STEADY)
    environment.update(DEPALMA_MASTERS=own.masters[0], DEPALMA_TOKEN_FILE=own.token_file)
    cache = own.directory / "h1/blobs/cache"
    cache.rename(cache.with_suffix(".away"))
    cache.touch()  # Now the host cannot fetch the script.
    script = "echo ${SLURM_RESTART_COUNT-first}; exit 3"
    job = call("sbatch --parsable --open-mode append -o out", script).stdout.strip()
    wait_until(lambda: "returned" in call(f"show {job}.0").stdout)
    cache.unlink()
    cache.with_suffix(".away").rename(cache)
    call(f"wait {job}", code=3)
    call(f"scontrol requeue {job}")
    call(f"wait {job}", code=3)
    assert lines_of("out") == ["first", "1"]
    assert call(f"sacct -nXPj {job} -o restarts").stdout == "1\n"


def test_requeue_from_outside_takes_running_and_failed_jobs(call, wait_until):
    script = "echo ${SLURM_RESTART_COUNT:=0}; case $SLURM_RESTART_COUNT in 0) sleep 600 ;; 1) exit 3 ;; esac"
    job = call("sbatch --parsable --open-mode append -o out", script).stdout.strip()
    fixed = call("sbatch --parsable --no-requeue -o fixed", script).stdout.strip()
    wait_until(lambda: lines_of("out") and lines_of("fixed"))
    assert "not restartable" in call(f"scontrol requeue {fixed}", code=1).stderr
    call(f"scancel {fixed}")
    for code in (3, 0):
        call(f"scontrol requeue {job}")
        call(f"wait {job}", code=code)
    assert lines_of("out") == ["0", "1", "2"]
    assert "already finished" in call(f"scontrol requeue {job}", code=1).stderr
