"""A user's day in the terminal: submit, look, change, run again."""

from __future__ import annotations

import asyncio
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import depalma
from depalma import AsyncClient, Client, LocalCluster
from tests.system.calm import START_S, STEADY
from tests.system.conftest import Ctl
from tests.system.tmux import Terminal, found

Call = Callable[..., Any]


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster]) -> Iterator[LocalCluster]:
    made = start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(autouse=True)
def _free_the_slots(client: Client) -> Iterator[None]:
    yield
    for job in client.jobs():
        if job.finished_at is None:
            client.cancel(job.id)


@pytest.fixture
def terminal(environment: dict[str, str], tmp_path: Path, wait_until: Call) -> Iterator[Terminal]:
    with closing(Terminal({**environment, "LOGNAME": "ann"}, tmp_path, wait_until)) as made:
        yield made


def until_exists(path: Path) -> str:
    return f"until [ -e {shlex.quote(str(path))} ]; do sleep 0.05; done"


def test_the_help_alone_leads_through_a_day_on_a_small_terminal(terminal: Terminal, tmp_path: Path) -> None:
    """Each command and option is read from the screen before it is typed."""
    (tmp_path / "train.sh").write_text("echo epoch 1; echo 'loss is high' >&2; sleep 600\n")
    fit = "import time; data = b'x' * 60 * 2**20; time.sleep(1); open('model.txt', 'w').write('fitted')"
    (tmp_path / "fit.py").write_text(f"#!{sys.executable}\n{fit}\n")
    overview = terminal.run("--help")
    assert overview.startswith("Usage:")

    def command_for(wish: str, option: str = "") -> str:
        name = found(rf"^  (\w+) .*{wish}", overview)
        assert not option or option in terminal.run(f"{name} -h")
        return name

    submit = command_for("script in the background", "--timeout")
    train = found(
        r"\Ajob \d+ runs in /\S+\nsubmitted job (\d+).*\Z", terminal.run(f"{submit} --cpus 2 --timeout 10m train.sh")
    )
    terminal.start(f"{command_for('follow', 'logs -f')} -f {train}")
    terminal.see("epoch 1")
    terminal.see("loss is high")
    terminal.press("C-c")
    terminal.finish(130)

    fitting = found(r"job (\d+)", terminal.run(f"{submit} --memory 50M --output model.txt fit.py"))
    assert f"job {train}" in terminal.run(f"{command_for('why a job waits')} {fitting}").splitlines()[0]

    assert "\n" not in terminal.run(f"{command_for('time limit', '--timeout')} {train} --timeout 2h")
    shown = terminal.run(f"{command_for('asked for')} {train}")
    assert re.search(r"\AJob .*Asked for +2 CPUs\nTime limit +2h00m \(\w+ left\)", shown, re.DOTALL), shown

    terminal.start(command_for("who uses"))
    terminal.see(r"USERS *\n ann .* 2 of 2 slots, 1 task, 1 job waiting")
    terminal.press("Down", "Enter")
    terminal.see(f"Job {fitting} waits")
    terminal.press("q", "Up", "Enter")
    terminal.see("loss is high")
    terminal.press("c")
    terminal.see(rf"Cancel job {train} \(train.sh")
    terminal.press("y", "q")
    terminal.see(rf"{train} cancelled")
    terminal.see(rf"{fitting} failed")
    terminal.press("q")
    terminal.finish()

    failures = terminal.run(f"{command_for('find jobs', '--failed --since yesterday')} --failed --since yesterday")
    assert found(r"^ *(\d+) +failed .* memory limit", failures) == fitting
    assert max(map(len, failures.splitlines())) <= 80
    retry = command_for("more memory", "--memory")
    assert "\n" not in terminal.run(found(rf"depalmactl ({retry} .*100M)", terminal.run(f"show {fitting}")))
    assert re.fullmatch(rf"get the output files .*\njob {fitting} succeeded after \S+", terminal.run(f"wait {fitting}"))
    terminal.run(f"{command_for('result files', '--output DIR')} {fitting} --output results")
    assert (tmp_path / "results" / "model.txt").read_text() == "fitted"

    about_hosts = terminal.run(f"{found(r'^Administration: (host)', overview)} -h")
    terminal.run("host " + found(r"^  (\w+) .*out of service", about_hosts) + " h1 --wait")
    assert re.search(r"^h1 +drained", terminal.run("nodes"), re.MULTILINE)
    terminal.run("host " + found(r"^  (\w+) .*back into service", about_hosts) + " h1")


def test_run_says_why_it_waits(terminal: Terminal, client: Client) -> None:
    blocker = client.command(["sleep", "600"], cpus=2)
    terminal.start("run -- expr 1000 + 337")
    terminal.see(f"waits .* job {blocker.id}")
    blocker.cancel()
    assert terminal.finish().endswith("1337")


def test_reported_numbers_and_bars_are_shown(terminal: Terminal, client: Client, ctl: Ctl, wait_until: Call) -> None:
    def train(loss: float) -> None:
        import time

        depalma.report(progress=0.4, loss=loss)
        time.sleep(600)

    job = client.map(train, [0.5, 0.25])
    wait_until(job.tasks, lambda tasks: all(task.progress for task in tasks))
    wait_until(lambda: terminal.run("jobs"), lambda table: "██▍··· 40%" in table)
    assert re.search(r"LOSS.*\n.* 40% .* 0.5\b.*\n.* 0.25\b", terminal.run(f"show {job.id}"))
    assert ctl("show", str(job.id), "--sort", "loss", "-o", "name").stdout.split() == [f"{job.id}.1", f"{job.id}.0"]
    assert "loss" in ctl("show", str(job.id), "--sort", "los", code=None).stderr
    assert "  loss=0.25\n" in ctl("show", f"{job.id}.1").stdout
    assert ctl("jobs").stdout.split()[:8] == ["ID", "STATE", "NAME", "USER", "TASKS", "SUBMITTED", "TIME", "EXIT"]


def test_the_command_that_show_prints_can_be_pasted(client: Client, ctl: Ctl) -> None:
    job = client.command(["printf", "%s|", "it's", "a  b", "", "$HOME", "two\nlines\t!"]).wait(60)
    line = found(r"^Command +(.*)", ctl("show", str(job.id)).stdout)
    assert subprocess.check_output(["bash", "-c", line], text=True) == job.logs()


def test_logs_selects_streams_and_lines(client: Client, ctl: Ctl) -> None:
    job = client.command(["sh", "-c", "seq 20000; echo Error: 19999 >&2"]).wait(60)

    def lines(*options: str) -> list[str]:
        return ctl("logs", str(job.id), *options).stdout.splitlines()

    numbers = [str(number) for number in range(1, 20_001)]
    assert lines() == numbers
    assert lines("-n", "15000") == lines("-n", "15000", "-f") == numbers[5000:]
    assert lines("-n", "0") == lines("-n", "0", "-f") == []
    assert lines("--stdout", "--grep", "999", "-n", "2") == ["19998", "19999"]
    assert job.logs(stream="stderr", grep="ERROR") == "Error: 19999\n"
    assert job.logs(tail=2) == "19999\n20000\n"
    assert "no line has" in ctl("logs", str(job.id), "--grep", "error", "--case", code=1).stderr


def test_output_that_went_only_to_stderr_is_found(client: Client, ctl: Ctl) -> None:
    job = str(client.command(["sh", "-c", "echo oops >&2"], array="0-1").wait(60).id)
    piped = ctl("logs", job)
    assert (piped.stdout, "only to stderr" in piped.stderr) == ("", True)
    assert ctl("logs", job, "--both").stdout == "oops\noops\n"
    assert ctl("logs", job, "--grep", "OOPS").stdout == f"{job}.0: oops\n{job}.1: oops\n"


def test_following_keeps_lines_whole_across_pieces_and_attempts(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Call
) -> None:
    first = rf"printf 'loss 1\nloss 2\nother\nlo'; {until_exists(tmp_path / 'go')}; printf 'ss 3\nloss 4'; exit 1"
    job = client.command(["sh", "-c", f"if [ $DEPALMA_ATTEMPT = 1 ]; then {first}; fi; echo loss 5 >&2"], retries=1)
    wait_until(job.logs)
    pieces = job.follow(tail=1, grep="loss")
    assert next(pieces) == "loss 2\n"
    (tmp_path / "go").touch()
    assert "".join(pieces) == "loss 3\nloss 4\nloss 5\n"

    async def follow() -> list[str]:
        async with AsyncClient(cluster.masters, token_file=cluster.token_file) as other:
            return [text async for text in (await other.job(job.id)).follow()]

    assert asyncio.run(follow()) == ["loss 5\n"]


def test_since_and_name_mean_the_same_with_and_without_words(client: Client, ctl: Ctl) -> None:
    waiting = client.command(["true"], name="needle-old", hold=True)
    client.command(["true"], name="needle-ended").wait(60)
    other = client.command(["echo", "needle"], name="other", hold=True)
    filters = ("--since", f"@{other.view().submitted_at}", "--name", "needle-*", "-o", "name")
    assert ctl("jobs", *filters).stdout == ctl("jobs", "needle", *filters).stdout == f"{waiting.id}\n"
    ctl("jobs", *filters, "--do", "cancel")
    assert (waiting.state, other.state) == ("cancelled", "held")


def test_the_events_of_a_job_are_found_behind_many_newer_ones(client: Client, value: Call) -> None:
    job = client.command(["true"]).wait(60)
    client.map(abs, range(600)).wait(60)
    events = value("events", str(job.id), "--kind", "job.")
    assert [(event["job"], event["kind"]) for event in events] == [(job.id, "job.submitted"), (job.id, "job.finished")]


def test_a_new_token_is_private_and_does_not_reach_the_jobs_of_others(
    client: Client, ctl: Ctl, environment: dict[str, str], tmp_path: Path
) -> None:
    line = f"umask 022; {shlex.quote(sys.executable)} -m depalma.ctl user add bob > bob.token"
    subprocess.run(["sh", "-c", line], env=environment, cwd=tmp_path, check=True, capture_output=True)
    assert (tmp_path / "bob.token").stat().st_mode & 0o777 == 0o600
    job = client.command(["true"], hold=True, user="ann")
    assert "may not cancel" in ctl("jobs", "--do", "cancel", "--token-file", "bob.token", code=5).stderr
    assert ctl("jobs", "--me", "-o", "name", "--token-file", "bob.token").stdout == ""
    assert job.state == "held"


def test_dev_stops_the_cluster_of_the_current_context(ctl: Ctl, tmp_path: Path) -> None:
    own = {"XDG_STATE_HOME": str(tmp_path / "state")}
    ctl("dev", "--detach", "--masters", "1", "--agents", "0", "--dir", "lab", env=own)
    try:
        assert str(tmp_path / "lab") in ctl("dev", "--stop", env=own).stderr
    finally:
        ctl("dev", "--stop", "--dir", "lab", env=own, code=None)


def test_dev_applies_slots_to_the_hosts_of_an_earlier_start(ctl: Ctl, value: Call) -> None:
    start = "dev", "--detach", "--masters", "1", "--dir", "lab"
    try:
        assert "continuing" not in ctl(*start, "--agents", "2", "--slots", "1").stderr
        ctl("dev", "--stop", "--dir", "lab")
        assert re.search(r"continuing.*stay down.*: h2", ctl(*start, "--agents", "1", "--slots", "4").stderr, re.DOTALL)
        assert value("host", "show", "h1", "--context", "dev-lab", env={"DEPALMA_TOKEN_FILE": ""})["slots"] == 4
    finally:
        ctl("dev", "--stop", "--dir", "lab", code=None)


def test_time_is_added_only_to_a_limit_that_all_jobs_share(client: Client, ctl: Ctl) -> None:
    jobs = [str(client.command(["true"], hold=True, timeout_s=limit_s).id) for limit_s in (60, 60, 0)]
    assert "no time limit" in ctl("set", *jobs, "--timeout", "+1m", code=2).stderr
    ctl("set", *jobs[:2], "--timeout", "+1m")
    ctl("set", jobs[0], "--timeout", "+1m")
    assert "different time limits" in ctl("set", *jobs[:2], "--timeout", "+1m", code=2).stderr
    assert [client.get(f"/v1/jobs/{job}")["asked"]["timeout_s"] for job in jobs] == [180, 120, 0]


def test_a_time_out_is_told_once_and_its_time_counts_for_the_host(ctl: Ctl) -> None:
    told = ctl("submit", "--wait", "--tag", "slow", "--timeout", "0.3", "--", "sleep", "600", code=None).stderr
    assert told.count("ran longer") == 1, told
    *_, waited, ran, slot_time = ctl("usage", "--by", "host", "--tag", "slow").stdout.split()
    assert waited == "-"
    assert ran == slot_time != "0.0s"


def test_a_script_that_is_named_again_finds_its_neighbour_from_the_directory_of_its_job(ctl, tmp_path):
    (tools := tmp_path / "tools").mkdir()
    (tmp_path / "net.py").write_text("print('above')")
    (tools / "net.py").write_text("print('beside')")
    (tools / "fit.py").write_text("import net")
    for options in (["--cwd", ".."], ["--like", "last"]):
        assert ctl("run", *options, "fit.py", cwd=tools).stdout == "beside\n"
