"""Shell work on a real cluster: `map` as GNU parallel's users know it, interruptions, lists and failures."""

from __future__ import annotations

import asyncio
import fcntl
import json
import re
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import termios
from contextlib import contextmanager
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from click.testing import CliRunner

from depalma.ctl.main import cli
from tests.system.calm import START_S, STEADY

PAGE = (Path(__file__).parents[2] / "docs" / "map.md").read_text()
needs_parallel = pytest.mark.skipif(not shutil.which("parallel"), reason="needs GNU parallel")


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=1, slots=4, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def typed(environment, tmp_path, monkeypatch):
    """Runs a command line of depalmactl in this process."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARALLEL_HOME", str(tmp_path))

    def call(line, code=0):
        result = CliRunner().invoke(cli, shlex.split(line), env=environment)
        assert result.exit_code == code, result.output
        return result

    return call


@contextmanager
def started(line, environment):
    argv = ["env", "--default-signal", sys.executable, "-m", "depalma.ctl", *shlex.split(line)]
    with subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def parallel(line):
    return subprocess.run(["parallel", *shlex.split(line)], capture_output=True, check=False)


def state_of_last(typed):
    return json.loads(typed("show last -o json").stdout)["state"]


def test_the_examples_of_the_page(typed):
    examples = re.findall(r"^\$ depalmactl (.*)\n([^$`]*)", PAGE, re.MULTILINE)
    assert examples
    for line, printed in examples:
        assert typed(line).stdout == printed


@needs_parallel
@pytest.mark.parametrize(
    "line",
    [
        r"""-k --tag 'printf "a\rb\n\n%s" {2/.}' ::: x 'y z' ::: d/e.f""",
        r"-k --tagstring '{#}\t{.}' seq {.} ::: 200000.x 2.y",
        "-k --header : --tagstring {f.} 'echo {n} {f/}' ::: f a/b.c 'd e' ::: n 1 2",
        "-j1 -k --halt now,fail=1 'echo {} {%}; exit {}' ::: 0 3 0 0",
        "-j1 -u --halt soon,success=1 'echo {}; exit {}' ::: 1 0 2",
        "-j2 -k --halt now,fail=1 echo ::: 1 2 3 4 5",
    ],
)
def test_output_and_exit_code_are_those_of_parallel(typed, line):
    theirs = parallel(line)
    assert typed(f"map {line}", theirs.returncode).stdout_bytes == theirs.stdout != b""


def test_a_failure_names_its_parameters_and_scripts_still_get_the_variables(typed):
    assert "lr=0.1 wd=0" in typed("map --wait false --lr {1} wd={2} ::: 0.1 ::: 0", 1).output
    assert json.loads(typed("show last -o json").stdout)["failure"]["argument"] == "_1=0.1 _2=0"


@needs_parallel
def test_each_resumes_the_log_of_the_other(typed):
    work = "-k --joblog log 'echo {#}; test -e {}' ::: . missing"
    assert parallel(work).stdout == b"1\n2\n"
    assert typed(f"map --cwd . --resume {work} / missing", 1).stdout == "3\n4\n"
    # One at a time: if 4 ends before 2, with 3 skipped between them, parallel 20221122 -k never prints 4.
    assert parallel(f"-j1 --resume-failed {work} / missing").stdout == b"2\n4\n"
    Path("missing").touch()
    assert typed(f"map --cwd . --resume-failed {work} / missing").stdout == "2\n4\n"
    assert typed(f"map --cwd . --resume-failed {work} / missing").stdout == ""
    entries = [line.split("\t") for line in Path("log").read_text().splitlines()]
    assert entries[4][4:] == entries[6][4:] == ["0", "2", "1", "0", "echo 4; test -e missing"]


def test_order_and_slots_of_tasks_that_end_backwards(typed):
    Path("4").touch()
    done = typed("map -k --eta --cwd . 'until test -e $(({}+1)); do sleep .02; done; echo {} {%}; touch {}' ::: 1 2 3")
    words = done.stdout.split()
    assert words[::2] == sorted(words[1::2]) == ["1", "2", "3"]
    assert "ETA: " in done.stderr


def test_halt_now_kills_and_soon_waits(typed, environment):
    typed("map --halt now,fail=1 'eval {}' ::: 'sleep 600' 'exit 3'", 3)
    work = "'until test -e go; do sleep .02; done; echo late' 'exit 3' 'echo never'"
    with started(f"map -k -j2 --cwd . --halt soon,fail=1 'eval {{}}' ::: {work}", environment) as process:
        assert any("halting" in line for line in process.stderr)
        Path("go").touch()
        assert (process.stdout.read(), process.wait()) == ("late\n", 3)


@pytest.mark.parametrize(
    ("line", "number", "goes_on"),
    [
        ("run 'echo up; sleep 600'", signal.SIGHUP, True),
        ("map --wait --eta sleep ::: 0 600", signal.SIGINT, True),
        ("map -u --joblog log 'echo up; sleep {}' ::: 600", signal.SIGHUP, False),
    ],
)
def test_an_interruption_says_what_goes_on(typed, environment, line, number, goes_on):
    with started(line, environment) as process:
        assert process.stdout.readline()
        assert "runs in" in process.stderr.readline()
        if "--eta" in line:
            assert process.stderr.readline(), "its progress shows that it waits"
        if "--joblog" in line:
            assert "still runs" in typed("map --resume --joblog log true ::: 1", 125).stderr
        process.send_signal(number)
        said = process.stderr.read()
        assert ("to get back: depalmactl wait" if goes_on else "cancelling") in said
        assert process.wait() == 128 + number, said
    assert (state_of_last(typed) != "cancelled") == goes_on
    typed("cancel last")


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGINT])
def test_an_interruption_ends_a_run_whose_output_nobody_reads(typed, environment, wait_until, number):
    """As under a pager."""
    with started("run 'seq 1000000; sleep 600'", environment) as process:
        half_full = fcntl.fcntl(process.stdout, fcntl.F_GETPIPE_SZ) // 2
        wait_until(lambda: struct.unpack("i", fcntl.ioctl(process.stdout, termios.FIONREAD, bytes(4)))[0] > half_full)
        process.send_signal(number)
        assert process.wait(60) == 128 + number, process.stderr.read()
    typed("cancel last")


def test_output_and_log_are_whole_after_the_leader_was_killed(fresh_cluster, typed, environment):
    own = fresh_cluster(masters=3, agents=1)
    environment |= {"DEPALMA_MASTERS": ",".join(own.masters), "DEPALMA_TOKEN_FILE": own.token_file}
    numbers = [str(number) for number in range(1, 21)]
    work = "'until test {} = 1 -o -e go; do sleep .05; done; echo {}' ::: " + " ".join(numbers)
    with started(f"map -k --cwd . --halt 2 --joblog log {work}", environment) as process:
        first = process.stdout.readline()
        own.kill(own.leader())
        Path("go").touch()
        assert ((first + process.stdout.read()).split(), process.wait()) == (numbers, 0)
    assert [line.split()[0] for line in Path("log").read_text().splitlines()[1:]] == numbers


def test_lists_are_complete_and_unknown_places_are_named(typed):
    jobs = {f"j{n}": {"command": "true", "tags": "many", "group": "gpu", "on_host": "H1"} for n in range(120)}
    Path("jobs.yaml").write_text(json.dumps({"jobs": jobs}))
    said = typed("submit -q -f jobs.yaml").stderr
    assert said.count("no group gpu") == said.count("no host H1 (did you mean h1?)") == 1
    assert len(typed(f"cancel '{typed('jobs --tag many -o name').stdout}'").stdout.split()) == 120
    typed("submit --hold --array 1-1100 -- true")
    assert len(json.loads(typed("show last --tasks held -o json").stdout)) == 1100


def test_a_failure_explains_itself_and_equal_ones_are_told_once(typed):
    # So much output, and so many bytes of arguments, that both lie beside the log.
    frames = [f"frames/{number}{'0' * 250}.png" for number in range(20)]
    work = "'test {} = crash && kill -SEGV $$; seq 200 >&2; printf \"no %s\\\\n\" font >&2; exit 3'"
    for said in (typed(f"map -j1 --wait {work} ::: {' '.join(frames)} crash", 3).stderr, typed("show last").stdout):
        assert said.count("no font") == 1, said
        for words in ("failed on h1: exit code 3", frames[0], "20 tasks", "segmentation fault", "argument  crash"):
            assert words in said
    assert re.search(r"Reason +signal 11 \(SIGSEGV", typed("show last.20").stdout)
    job = json.loads(typed("wait last -o json", 3).stdout)
    assert [group["count"] for group in job["failures"]] == [20, 1]
    assert (job["failure"]["argument"], job["failure"]["stderr"][-11:]) == (frames[0], "200\nno font")
    events = [event for event in json.loads(typed("events -o json").stdout) if event["job"] == job["id"]]
    assert (events[-2]["failure"]["argument"], events[-1]["failure"]) == ("crash", job["failure"])


async def test_a_webhook_gets_the_failure(typed, wait_until):
    bodies = []

    async def take(request):
        bodies.append(await request.json())
        return web.Response()

    async with RawTestServer(take) as receiver:
        typed(f"webhook add w {receiver.make_url('/')} --event job.finished --tag hooked")
        typed("map --tag=hooked cat ::: nope.png")
        await asyncio.to_thread(wait_until, lambda: bodies)
        typed("webhook remove w")
    failure = bodies[0]["event"]["failure"]
    assert (failure["cause"], failure["host"], failure["argument"]) == ("exit code 1", "h1", "nope.png")
    assert failure["stderr"].startswith("cat: nope.png")
