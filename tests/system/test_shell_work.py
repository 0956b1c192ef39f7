"""Where tasks run, what they leave and use, and a shell on a host: as users meet it at the command line."""

from __future__ import annotations

import json
import os
import re
import select
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from depalma import Client, JobHandle, LocalCluster, Rejected
from depalma.client.submission import submit_directory
from depalma.client.submission.specs import PreparedJob
from depalma.ctl.main import cli
from depalma.model import JobSpec
from depalma.model.data.job_paths import SubmitDirectory
from tests.system.calm import START_S, STEADY

Call = Callable[..., Result]
GUIDE = Path(__file__).parents[2] / "docs" / "jobs" / "pipelines.md"


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    made = start_cluster(
        masters=1, agents=1, slots=2, settings={**STEADY, "output_limit_bytes": 100_000}, start_s=START_S
    )
    yield made
    assert made.stop() == []


@pytest.fixture
def call(environment: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Call:
    """`depalmactl` without a process of its own."""
    monkeypatch.chdir(tmp_path)

    def run(line: str, *more: str, code: int = 0) -> Result:
        done = CliRunner().invoke(cli, [*shlex.split(line), *more], env=environment, catch_exceptions=False)
        assert done.exit_code == code, done.output
        return done

    return run


def files(directory: str) -> dict[str, bytes]:
    return {
        str(path.relative_to(directory)): path.read_bytes() for path in Path(directory).rglob("*") if path.is_file()
    }


def test_a_script_runs_where_it_was_submitted(call: Call, tmp_path: Path) -> None:
    Path("train.sh").write_text("echo 0.97 > model.txt\n")
    assert "left in its scratch directory: model.txt" in call("submit --wait --in-scratch train.sh").stderr
    assert not Path("model.txt").exists()
    said = call("submit --wait train.sh").stderr
    assert f"runs in {tmp_path}\n" in said
    assert Path("model.txt").read_text() == "0.97\n"
    assert re.search(f"Directory +{tmp_path}\n", call("show last.0").stdout)


def test_a_script_never_runs_in_another_directory_of_the_same_path(call: Call, tmp_path: Path) -> None:
    Path("train.sh").write_text("echo 0.97 > model.txt\n")
    call("submit --hold train.sh")
    tmp_path.rename(f"{tmp_path}-laptop")
    tmp_path.mkdir()
    call("release last")
    assert "which this host does not share" in call("wait last", code=126).stderr
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("words", ["write.sh", "--cwd . 'touch out'", "--cwd {} 'touch out'", "-f graph.yaml"])
@pytest.mark.parametrize(("umask", "mode"), [(0o077, 0o600), (0o002, 0o664)])
def test_a_task_writes_with_its_callers_umask(call: Call, tmp_path: Path, words: str, umask: int, mode: int) -> None:
    Path("write.sh").write_text("touch out\n")
    Path("graph.yaml").write_text("jobs: {one: {command: touch out, cwd: .}}")
    of_agent, own = call("run 'umask; :'").stdout, os.umask(umask)
    try:
        call(f"submit --wait {words.format(tmp_path)}")
        assert call("run 'umask; :'").stdout == of_agent
    finally:
        os.umask(own)
    assert os.stat("out").st_mode & 0o777 == mode


def submitted_from(directory: SubmitDirectory, client: Client, *argv: str) -> JobHandle:
    """Submits a command that asks for a directory, as only `depalmactl` does otherwise."""
    spec = JobSpec(kind="command", argv=argv, submit_directory=directory)
    return client._start(PreparedJob(spec), watch=False)


def test_a_directory_that_may_hang_is_found_by_the_task_itself(call: Call, client: Client, tmp_path: Path) -> None:
    here = replace(submit_directory.current(), path=f"/proc/self/root{tmp_path}")
    submitted_from(here, client, "touch", "made").wait(60)
    assert Path("made").exists()
    assert json.loads(call("-o json show last.0").stdout)["folder"] == here.path


def test_a_sandbox_gives_up_its_files(call: Call, cluster: LocalCluster, client: Client) -> None:
    with Client(cluster.masters, token=client.add_user("ann").token, ca=cluster.ca) as ann:
        command = ann.command(["sh", "-c", "echo a >mine"]).wait(60)
        call(f"result {command.id} --output command")
        functions = ann.map(os.system, ["echo b >mine", "echo c >mine; kill -9 $PPID"]).wait(60)
        call(f"result {functions.id} --output functions", code=1)
    assert files("command") | files("functions") == {"mine": b"a\n", "0/mine": b"b\n", "1/mine": b"c\n"}


def test_all_that_a_failed_task_wrote_comes_back(call: Call) -> None:
    Path("same").write_text("1\n")
    Path("changed").write_text("1\n")
    text = (
        "echo 2 >changed; echo $DEPALMA_ATTEMPT >log; mkdir d; : >d/empty; head -c 2500000 /dev/zero >d/large; "
        "ln -s ../same link; echo x >\"$(printf 'a\\n\\377')\"; chmod 0 log d; exit 3"
    )
    said = call("run --retries 1 --input same --input changed --output log --output never", text, code=3).stderr
    assert "directory: log, " in said, "named files come first"
    assert "changed, d/empty, d/large and 1 more" in said
    assert "link was not kept (a link to '../same')" in call("result last --output got", code=1).stderr
    expected = {"changed": b"2\n", "log": b"2\n", "d/empty": b"", "d/large": bytes(2500000), "a\n\udcff": b"x\n"}
    assert files("got") == expected
    call("result last --attempt 1 --output first", code=1)
    assert files("first") == expected | {"log": b"1\n"}


def test_named_outputs_come_alone_unless_all_is_asked_for(call: Call) -> None:
    assert "scratch directory: b (0 B)" in call("run --output a -- touch a b").stderr
    call("result last --output named")
    call("result last --all --output all")
    assert (set(files("named")), set(files("all"))) == ({"a"}, {"a", "b"})


def test_long_output_keeps_its_beginning_and_its_end(call: Call) -> None:
    done = call("run -q -- seq 1000000", code=125)
    whole = "".join(f"{number}\n" for number in range(1, 1_000_001))
    beginning, missing, end = re.split(r"\n\[depalma: (\d+) .*\n", done.stdout)
    assert (beginning, end) == (whole[:50_000], whole[50_000 + int(missing) :])
    assert f"{int(missing):,} bytes in the middle" in done.stderr


def test_whoever_prints_output_with_a_gap_fails(call: Call, client: Client) -> None:
    call("map -q --print seq ::: 1000000", code=125)
    assert "in the middle" in call("run -q 'seq 1000000 >&2; exit 7'", code=7).stderr
    job = client.command(["seq", "1000000"]).wait(60)
    for options in ("", "-f", "--both", "--grep 500000", "--grep 999999", "-n 100000", "-o json"):
        assert "in the middle" in call(f"logs {options} {job.id}", code=1).stderr
    for read in (job.logs, lambda: job.logs(grep="500000"), lambda: list(job.follow())):
        with pytest.raises(Rejected, match="in the middle") as refused:
            read()
        assert refused.value.code == "output_incomplete"


def test_output_that_is_whole_does_not_fail_beside_a_gap(call: Call, client: Client) -> None:
    job = client.command(["seq", "1000000"]).wait(60)
    assert call(f"logs -n 1 {job.id}").stdout == call(f"logs -f -n 1 {job.id}").stdout == "1000000\n"
    assert (job.logs(tail=1), job.logs(stream="stderr")) == ("1000000\n", "")
    quoted = "[depalma: 5 bytes are missing here; see output_limit_bytes]"
    assert call("run -q -- echo", quoted).stdout == f"{quoted}\n"


def test_a_call_fails_if_its_output_is_passed_on_with_a_gap(environment: dict[str, str]) -> None:
    program = "import depalma\nwith depalma.Executor() as pool: pool.submit(print, 'x' * 200_000).result()"
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "its output is incomplete" in done.stderr


def test_programs_of_the_guide_are_found_and_other_files_explained(call: Call) -> None:
    text = GUIDE.read_text()
    for name in re.findall(r"\./([\w.-]+)", text):
        Path(name).write_text("#!/bin/sh\n")
        Path(name).chmod(0o755)
    Path("graph.yaml").write_text(text.partition("```yaml")[2].partition("```")[0].replace("2G", "200M"))
    call("submit --wait -f graph.yaml")
    call("submit --wait --array 0-3 -- ./step")
    call("map --wait ./step {.} ::: a.txt")
    assert call("run 'ls | wc -l'").stdout == "0\n"
    assert "--cwd ." in call("run -- cat step", code=1).stderr


def test_retry_brings_back_what_waited(call: Call) -> None:
    first = call("submit --hold -- sh -c 'test $DEPALMA_ATTEMPT = 2'").stdout.strip()
    second = call(f"submit --after {first} -- true").stdout.strip()
    call(f"release {first}")
    call(f"wait {second}", code=1)
    assert call(f"retry {first}").stdout.split() == [first, second]
    call(f"wait {second}")


def test_what_usage_says_to_ask_for_is_enough(call: Call) -> None:
    program = ["--", sys.executable, "-c", "data = b'x' * 100 * 2**20; open('f', 'wb').write(data[:2**21])"]
    call("run --name fit --memory 70M", *program, code=137)
    assert "hit its --memory" in call("usage fit").stderr
    call("run --name fit", *program)
    for target in ("last", "last.0"):
        assert re.search(r"CPU time .*\nPeak memory +1\d\d.* MiB\nDisk +2.0 MiB", call("show", target).stdout)
    (row,) = json.loads(call("-o json usage last").stdout)
    assert row["ask_for"] == {"cpus": "1", "memory": "192M", "timeout": "1m", "scratch": "64M"}
    call("run", *(f"--{name}={value}" for name, value in row["ask_for"].items()), *program)


def test_mail_that_nobody_sends_is_warned_of(call: Call) -> None:
    assert "no mail will be sent" in call("submit -q --mail-type END -- true").stderr
    assert "'ende' given" in call("submit --mail-type ende -- true", code=2).stderr


@pytest.mark.parametrize("killed", [False, True])
def test_a_shell_is_interactive(environment: dict[str, str], call: Call, killed: bool) -> None:
    near, far = os.openpty()
    words = [sys.executable, "-m", "depalma.ctl", "run", "--", "bash", "--norc"]
    with subprocess.Popen(words, env=environment, stdin=far, stdout=far, stderr=far) as process:
        try:
            os.write(near, b"test -t 0 && [[ $- = *m* ]] && touch notes && echo on-$DEPALMA_HOST\n")
            seen = b""
            while b"on-h1" not in seen:
                assert select.select([near], [], [], 60)[0], seen
                seen += os.read(near, 4096)
            if not killed:
                os.write(near, b"exit 7\n")
                assert process.wait(60) == 7
        finally:
            process.kill()
            os.close(near)
            os.close(far)
    assert "scratch directory: notes (0 B)" in call("wait last", code=129 if killed else 7).stderr


def test_python_lists_all_jobs(client: Client) -> None:
    graph: Any = client.graph()
    for number in range(120):
        graph.command(f"many{number}", ["true"], hold=True)
    graph.submit()
    assert (len(client.jobs(name="many*")), len(client.jobs(name="many*", limit=7))) == (120, 7)
