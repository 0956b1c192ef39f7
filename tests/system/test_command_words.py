"""Scripts, programs, shell lines, standard input and transferred files, as users type them."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from depalma.ctl.main import cli
from tests.system.calm import START_S, STEADY


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def call(environment, tmp_path, monkeypatch):
    """Runs depalmactl in this process, in a directory with some scripts and a program."""
    monkeypatch.chdir(tmp_path)
    Path("plain.sh").write_text('echo "$1"\n')
    Path("bashy.sh").write_text('cat <<< "$1"\n')
    Path("plain.py").write_text("import sys\nprint(sys.argv[1])\n")
    Path("asks").write_text("#!/bin/sh\n#DEPALMA --env SAY=echo\n$SAY $1\n")
    Path("step").write_text('#!/bin/sh\necho "$1"\n')
    shutil.copy("/bin/echo", "a.out")
    for name in ("asks", "step"):
        Path(name).chmod(0o755)

    def run(line, stdin=None, code=0):
        result = CliRunner().invoke(cli, shlex.split(line), input=stdin, env=environment)
        assert result.exit_code == code, (line, result.output)
        return result

    return run


@pytest.mark.parametrize(
    "words",
    [
        "plain.sh {}", "./plain.sh {}", "bashy.sh {}", "plain.py {}", "./asks {}", "./step {}", "step {}",
        "--in-scratch ./step {}", "a.out {}", "/bin/echo {}", "echo {}", "'echo {} | cat'", "-- 'A=/b echo {}'",
        "'./step {} &> log; cat log'",
    ],
)  # fmt: skip
def test_all_commands_read_the_same_words_alike(call, words):
    filled = words.replace("{}", "hello")
    assert call(f"run {filled}").stdout == "hello\n"
    # A tick may be a minute away, so the schedule is compared with the job that has just run.
    schedule = json.loads(call(f"-o json cron add yearly @yearly {filled}").stdout)
    call("cron rm yearly")
    assert schedule["command"] == json.loads(call("-o json show last").stdout)["command"]
    assert "inputs" not in schedule["spec"]
    assert call(f"map --print {words} ::: hello").stdout == "hello\n"
    assert call(f"map --print {words.replace('{}', '{.}')} ::: hello.txt").stdout == "hello\n"
    call(f"submit --wait {filled}")
    assert call("logs last").stdout == "hello\n"


def test_a_line_of_bash_fails_when_its_command_fails(call):
    Path("graph.yaml").write_text("jobs: {one: {command: 'false &> log'}}")
    for line in ("run 'false &> log'", "submit --wait -f graph.yaml", "map --wait 'eval {}' ::: 'false &> log'"):
        call(line, code=1)
    assert call("""map --print "cat <<< $'{}\\t'" ::: "it's" """).stdout == "it's\t\n"


def test_every_line_runs_in_bash(call):
    line = "echo ${BASH_VERSION:+bash}"
    Path("graph.yaml").write_text(f"jobs:\n  one:\n    command: {line}")
    Path("line.sh").write_text(line)
    for words in (f"'{line}'", f"--env PATH=/nowhere '{line}'", "-f graph.yaml", "line.sh", "--like last"):
        call(f"submit --wait {words}")
        assert call("logs last").stdout == "bash\n", words


@pytest.mark.parametrize("command", ["run --cwd . '%s'", "map --print --cwd . '%s; : {}' ::: 0.1"])
def test_a_sourced_file_gets_its_own_arguments(call, command):
    Path("activate").write_text('echo "${1:-base}"\n')
    for line, environment in ((". ./activate torch", "torch\n"), (". ./activate", "base\n")):
        done = call(command % line)
        assert (done.stdout, "warning" in done.stderr) == (environment, False)


@pytest.mark.parametrize("failing", ["false", "false | cat"])
def test_a_step_of_a_graph_and_its_copy_end_with_their_first_failure(call, failing):
    Path("graph.yaml").write_text(f"jobs:\n  one:\n    command: |\n      {failing}\n      echo on\n")
    call("submit --wait -f graph.yaml", code=1)
    assert call("run --like last", code=1).stdout == ""
    assert call(f"run '{failing}; echo on'").stdout == "on\n"


def test_exported_functions_travel_however_they_are_named(call, monkeypatch):
    monkeypatch.setenv("BASH_FUNC_greet%%", "() { echo hello; }")
    Path("hidden.sh").write_text("gre''et\n")
    for words in ("greet", "'name=gre; ${name}et'", "hidden.sh"):
        assert call(f"run {words}").stdout == "hello\n"


def test_what_a_script_writes_beside_its_copy_is_named(call):
    Path("beside.sh").write_text('echo 0.97 > "$(dirname "$0")/score"\n')
    assert "score" in call("run --in-scratch beside.sh").stderr
    call("run beside.sh")
    assert Path("score").read_text() == "0.97\n"


def test_a_script_that_a_task_submits_gets_a_scratch_directory_of_its_own(call):
    """That of the task passes to the next one in its slot."""
    submits = f"echo pwd >inner.sh; {sys.executable} -m depalma.ctl run -q inner.sh; pwd"
    inner, outer = call(f"run '{submits}'").stdout.split()
    assert inner != outer


def test_a_line_with_cd_runs_although_the_current_directory_is_gone(call, tmp_path, monkeypatch):
    (tmp_path / "gone").mkdir()
    with monkeypatch.context() as meanwhile:
        meanwhile.chdir(tmp_path / "gone")
        (tmp_path / "gone").rmdir()
        assert call("run 'cd . && echo here'").stdout == "here\n"


def test_only_show_tells_of_processes_that_were_killed_at_the_end(call):
    call("submit 'sleep 600 &'")
    assert "killed" not in call("wait last").stderr
    assert "processes that it left running were killed" in " ".join(call("show last.0").stdout.split())


def test_a_file_does_not_hide_the_program_of_its_name(call):
    Path("echo").write_text("#!/bin/sh\nexit 1\n")
    Path("of-the-hosts").touch()
    assert call("run echo hello").stdout == "hello\n"
    call("run of-the-hosts", code=127)
    call("run -- step", code=127)


def test_directives_that_a_command_cannot_honour_are_refused(call):
    Path("array.sh").write_text("#SBATCH --array=1-3\ntrue\n")
    for line in ("run array.sh", "map array.sh ::: a"):
        assert "--array" in call(line, code=2).stderr


def test_a_task_fails_if_it_reads_input_that_run_does_not_send(ctl):
    for line in ("wc -l /dev/stdin", "cut -f1 | wc -l", "while read -r x; do exit 9; done", "head -c1; true"):
        assert "-i sends it" in ctl("run", "-q", line, stdin="b\na\n", code=1).stderr
    assert "stdin" not in ctl("run", "test -t 0 || exit 3", stdin="b\na\n", code=3).stderr
    dropped = ctl("run", "-q", "wc", "-l", stdin="b\na\n", code=1)
    assert "-i sends it" in dropped.stderr
    assert ctl("run", "--like", "last").stdout == "0\n"
    assert ctl("run", "-i", "--like", "last", stdin="b\na\n").stdout == "2\n"
    assert "-i sends it" in ctl("run", "--like", "last", stdin="new\n", code=1).stderr
    assert "stdin" not in ctl("run", "false", code=1).stderr


def test_a_loop_around_run_keeps_its_input_and_gets_no_warning(environment):
    loop = f'while read -r word; do {shlex.quote(sys.executable)} -m depalma.ctl run -q echo "$word" || exit; done'
    done = subprocess.run(
        ["sh", "-c", loop], input="a\nb\n", env=environment, capture_output=True, text=True, check=True
    )
    assert (done.stdout, done.stderr) == ("a\nb\n", "")


@pytest.mark.parametrize(("source", "stdin"), [("", ""), ("", "\n\n"), (":::", ""), ("::: a :::: /dev/null", "")])
def test_map_succeeds_over_nothing_only_with_no_run_if_empty(call, source, stdin):
    assert call(f"map -r --print 'echo {{}}' {source}", stdin).stdout == ""
    call(f"map 'echo {{}}' {source}", "", code=2)


def test_slurms_habit_of_output_is_told_of_stdout(call):
    assert "--stdout" in call("submit --output slurm-%j.out plain.sh", code=2).stderr
    assert "warning" not in call("submit --output out.log plain.sh").stderr
    assert "--stdout" in call("wait last", code=1).stderr
    assert "--stdout" not in call("submit --wait --output out.log 'echo a > out.log'").stderr


@pytest.mark.parametrize("outputs", ["--output ckpt", ""])
def test_files_keep_their_modes_and_links_both_ways(call, outputs):
    Path("data/raw").mkdir(parents=True)
    Path("data/raw/a.csv").write_text("rows\n")
    Path("data/raw/a.csv").chmod(0o600)
    Path("data/raw/newest").symlink_to("a.csv")
    line = (
        "stat -c %a raw/a.csv data/raw/a.csv; readlink data/raw/newest; mkdir ckpt; cp raw/newest ckpt/epoch3; "
        "cd ckpt; ln -s epoch3 last; ln -s $PWD/epoch3 best"
    )
    ran = call(f"run --input data/raw {outputs} '{line}'")
    assert ran.stdout == "600\n600\na.csv\n"

    call("result last --output got")
    assert sorted(map(str, Path("got").rglob("*"))) == ["got/ckpt", "got/ckpt/best", "got/ckpt/epoch3", "got/ckpt/last"]
    assert (os.readlink("got/ckpt/last"), os.readlink("got/ckpt/best")) == ("epoch3", "epoch3")
    assert stat.S_IMODE(os.stat("got/ckpt/last").st_mode) == 0o600


@pytest.mark.parametrize(
    "line",
    [
        "config check huge", "submit -f huge", "submit huge", "run ./huge", "sbatch huge", "run --stdin huge true",
        "map echo :::: huge", "map --joblog huge --resume echo ::: a", "code add huge.py",
        "code add ignoring", "code add plain.py --requirements huge", "sbatch --export-file huge plain.sh",
        "sbatch --nodefile huge plain.sh", "--token-file huge jobs", "--masters https://127.0.0.1:1 --ca huge jobs",
    ],
)  # fmt: skip
def test_a_file_that_is_too_large_is_refused_by_name(call, environment, line):
    Path("ignoring").mkdir()
    for name in ("huge", "huge.py", "ignoring/.depalmaignore"):
        with open(name, "wb") as sparse:
            sparse.truncate(1 << 40)  # so large that an attempt to read it fails at once

    result = CliRunner().invoke(cli, shlex.split(line), env=environment)

    assert result.exit_code != 0
    assert "too large" in result.stderr or "more than" in result.stderr
    assert any(name in result.stderr for name in ("huge", ".depalmaignore"))


def test_a_pipe_is_refused_when_too_much_has_come(ctl):
    assert "the limit is 16 MiB" in ctl("submit", "-f", "/dev/stdin", stdin="#" * (17 << 20), code=2).stderr


def test_python_refuses_files_that_are_too_large_too(client, tmp_path):
    with open(tmp_path / "huge", "wb") as sparse:
        sparse.truncate(1 << 40)
    with pytest.raises(ValueError, match="huge: the file is too large"):
        client.command(["cat"], stdin=tmp_path / "huge")


def test_a_step_that_ends_in_silence_is_told_of_its_strict_shell(ctl, tmp_path):
    (tmp_path / "graph.yaml").write_text("jobs:\n  top:\n    command: yes | head -1\n")
    assert "|| true" in ctl("submit", "--wait", "-f", "graph.yaml", code=141).stderr
