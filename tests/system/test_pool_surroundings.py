"""The calls of an executor have their caller's directory, variables and streams, or they fail."""

from __future__ import annotations

import contextlib
import io
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from depalma import Client, LocalCluster, Rejected
from depalma.client.core import core_of
from depalma.client.routes import submissions
from tests.support.differences import DOCS
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401


def place_of(executor) -> str:
    return executor.submit(os.getcwd).result(60)


def is_scratch(path: str) -> bool:
    return Path(path).parent.parent.name == "scratch"


@pytest.fixture
def here(tmp_path, monkeypatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def python(environment, tmp_path):
    def call(source: str, **variables: str) -> subprocess.CompletedProcess[bytes]:
        argv = [sys.executable, "-c", f"import os, sys\n{source}"]
        done = subprocess.run(argv, cwd=tmp_path, env=environment | variables, capture_output=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return done

    return call


def test_the_page_prints_what_it_says(python):
    (program,) = re.findall(r"(?ms)^```python\n(.*?)^```", (DOCS / "python/executors.md").read_text())
    assert python(program).stdout.decode().splitlines() == re.findall(r"print\(.*  # (.*)", program)


# ---------------------------------------------------------------- the directory


def test_calls_read_and_write_relative_paths(client, here, ctl, caplog):
    Path("in").write_text("rows")
    with client.executor() as executor:
        assert executor.submit(Path("in").read_text).result(60) == "rows"
        executor.submit(Path("out").write_text, "sum").result(60)
    assert Path("out").read_text() == "sum"
    assert not caplog.records
    for shown in (str(executor.job_id), f"{executor.job_id}.0"):
        (line,) = (line for line in ctl("show", shown).stdout.splitlines() if line.startswith("Directory"))
        assert line.endswith(str(here))


@pytest.mark.parametrize(("umask", "mode"), [(0o077, 0o600), (0o002, 0o664)])
def test_calls_write_with_their_callers_umask(python, tmp_path, umask, mode):
    python(f"import depalma, pathlib\nos.umask({umask})\ndepalma.Executor().submit(pathlib.Path('out').touch).result()")
    assert (tmp_path / "out").stat().st_mode & 0o777 == mode


@pytest.mark.parametrize("options", [{"in_scratch": True}, {"outputs": ["*.txt"]}, {"inputs": [__file__]}])
def test_an_executor_with_files_of_its_own_runs_in_scratch_directories(client, here, options):
    with client.executor(**options) as executor:
        assert is_scratch(place_of(executor))


def test_maps_and_single_calls_run_in_scratch_directories(client, here):
    assert is_scratch(place_of(client))


def test_a_directory_cannot_be_asked_for_and_declined(client):
    with pytest.raises(ValueError, match="in_scratch"):
        client.executor(cwd=".", in_scratch=True)


def test_a_question_without_a_directory_is_refused(client):
    with pytest.raises(Rejected, match="submit_directory"):
        core_of(client).run(submissions.directory_choice({"kind": "command", "argv": ["true"]}))


def test_the_executor_of_a_task_does_not_run_in_that_tasks_scratch_directory(client):
    def outer():
        with Client() as inner, inner.executor() as executor:
            return os.getcwd(), executor.submit(os.getcwd).result(60)

    own, nested = client.submit(outer).result(60)
    assert is_scratch(nested)
    assert nested != own


@pytest.fixture(scope="module")
def anns_token(cluster: LocalCluster) -> str:
    with cluster.client() as client:
        if any(host.isolation == "none" for host in client.hosts()):
            pytest.skip("this kernel has no sandboxes")
        return client.add_user("ann").token


@pytest.fixture
def ann(cluster, anns_token):
    with Client(cluster.masters, token=anns_token) as made:
        yield made


@pytest.fixture
def home_on_h1(ann, monkeypatch) -> str:
    """The current directory, which only the sandbox on one host shows."""
    home = next(ann.map(os.getenv, ["HOME"], on_host="h1").results())
    monkeypatch.chdir(home)
    return home


def test_a_caller_that_shares_nothing_runs_in_scratch_directories(cluster, ann, monkeypatch, caplog):
    monkeypatch.chdir(cluster.directory / "secrets")  # The agent can read it, but sandboxes hide it.
    with ann.executor() as executor:
        assert is_scratch(place_of(executor))
    assert not caplog.records


def test_calls_run_only_on_the_hosts_that_share_the_directory(ann, home_on_h1, caplog):
    with ann.executor() as executor:
        places = executor.map(lambda _: (os.environ["DEPALMA_HOST"], os.getcwd()), range(200))
        assert set(places) == {("h1", home_on_h1)}
    assert "in_scratch=True" in caplog.text


def test_only_hosts_that_can_run_the_job_now_decide(client, ann, home_on_h1):
    with ann.executor(on_host="h2") as executor:
        assert is_scratch(place_of(executor))
    client.drain_host("h1")
    try:
        with ann.executor() as executor:
            assert is_scratch(place_of(executor))
    finally:
        client.undrain_host("h1")


def test_a_host_that_comes_later_and_lacks_the_directory_fails_the_call(client, ann, home_on_h1):
    with ann.executor(labels=["late=yes"]) as executor:
        future = executor.submit(os.listdir)
        executor.flush()
        client.set_host("h2", labels={"late": "yes"})
        with pytest.raises(RuntimeError, match="h2 does not share"):
            future.result(60)


def test_a_call_never_runs_in_another_directory_of_the_same_path(client, tmp_path, monkeypatch):
    (tmp_path / "study").mkdir()
    monkeypatch.chdir(tmp_path / "study")
    with client.executor(hold=True) as executor:
        future = executor.submit(os.listdir)
        executor.flush()
        (tmp_path / "study").rename(tmp_path / "mine")
        (tmp_path / "study").mkdir()
        client.release(executor.job_id)
        with pytest.raises(RuntimeError, match="does not share"):
            future.result(60)


@pytest.fixture
def anns_ctl(ctl, anns_token, tmp_path):
    """Runs `depalmactl` for Ann in the current directory."""
    (tmp_path / "token").write_text(anns_token)
    return lambda *words, **options: ctl(
        *words, cwd=os.getcwd(), env={"DEPALMA_TOKEN_FILE": str(tmp_path / "token")}, **options
    )


def test_a_script_from_a_laptop_runs_in_scratch_directories_and_says_so(cluster, ann, anns_ctl, monkeypatch):
    monkeypatch.chdir(cluster.directory / "secrets")
    statement = f"runs in a scratch directory, since the hosts do not share {os.getcwd()}"
    done = anns_ctl("sbatch", "--wait", "--output=/dev/stdout", "--wrap", 'cd "$SLURM_SUBMIT_DIR"; pwd')
    assert statement in done.stderr
    assert is_scratch(anns_ctl("logs", "last").stdout.strip())
    assert statement in anns_ctl("submit", "--like", "last").stderr
    assert statement in anns_ctl("cron", "add", "laptop", "@yearly", "-", stdin="pwd").stderr
    anns_ctl("cron", "rm", "laptop")
    assert "which no host shares" in anns_ctl("submit", "--cwd", ".", "--", "true", code=5).stderr


def test_commands_run_only_on_the_hosts_that_share_the_directory(anns_ctl, home_on_h1):
    Path("step").write_text("#!/bin/sh\necho $DEPALMA_HOST $PWD\n")
    Path("step").chmod(0o755)
    done = anns_ctl("map", "--print", "./step", ":::", *"abcdefgh")
    assert set(done.stdout.splitlines()) == {f"h1 {home_on_h1}"}
    assert f"runs in {home_on_h1}, and only on the hosts that share it: h1" in done.stderr
    assert "warning" not in done.stderr
    assert "which no host shares" in anns_ctl("submit", "--like", "last", "--on-host", "h2", code=5).stderr
    Path("graph.yaml").write_text("jobs: {one: {command: ./step}}")
    assert "share it: h1" in anns_ctl("submit", "--wait", "-f", "graph.yaml").stderr


def test_a_script_without_a_host_at_its_submission_keeps_its_directory(client, anns_ctl, home_on_h1):
    anns_ctl("submit", "--label", "later=yes", "-", stdin="true")
    client.set_host("h2", labels={"later": "yes"})
    assert "which this host does not share" in anns_ctl("wait", "last", code=126).stderr


# ---------------------------------------------------------------- variables

SETS_VARIABLES = """
os.environ["EARLY"] = "1"
import depalma
os.environ.update(CHANGED="new", GIVEN="own", DEPALMA_SECRET="2", CUDA_VISIBLE_DEVICES="3")
os.environ["MPLBACKEND"] = "module://matplotlib_inline.backend_inline"
del os.environ["HOME"]
names = "EARLY CHANGED GIVEN KEY HOME DEPALMA_SECRET CUDA_VISIBLE_DEVICES MPLBACKEND".split()
with depalma.Executor(env={"GIVEN": "option"}) as executor:
    print(*(value or None for value in executor.map(os.getenv, names)))
"""


def test_calls_get_the_variables_that_the_program_has_set_and_no_inherited_ones(python):
    done = python(SETS_VARIABLES, KEY="secret", CHANGED="old", HOME="/")
    assert done.stdout == b"1 new option None None None None None\n"


def test_the_executor_of_a_task_passes_on_only_what_the_task_has_set(client):
    def outer(_):
        os.environ["OWN"] = "yes"
        with Client() as inner, inner.executor() as executor:
            return list(executor.map(os.getenv, ["OWN", "OF_JOB", "RANK", "MASTER_PORT"]))

    assert list(client.map(outer, [0], env={"OF_JOB": "1"}, hosts=1).results()) == [["yes", None, None, None]]


# ---------------------------------------------------------------- prints

PRINTS = """
import depalma
def write(data):
    sys.stdout.buffer.write(data)
    print("note", file=sys.stderr)
print("before")
with depalma.Executor() as executor:
    for data in [b"same\\n"] * 3 + [b"\\xff\\r", b"x" * 3_000_000]:
        executor.submit(write, data).result()
print("after")
"""


def test_prints_reach_a_pipe_whole_and_unmarked(python):
    done = python(PRINTS)
    assert done.stdout == b"before\n" + b"same\n" * 3 + b"\xff\r" + b"x" * 3_000_000 + b"after\n"
    assert done.stderr == b"note\n" * 5


@pytest.mark.parametrize(("echo", "printed"), [(None, "é\n"), (False, "")])
def test_a_print_reaches_a_replaced_stdout_before_the_result(client, echo, printed):
    with client.executor(echo=echo) as executor:
        with contextlib.redirect_stdout(io.StringIO()) as stdout:
            executor.submit(print, "é").result(60)
        assert stdout.getvalue() == printed
