"""The views on a cluster of real processes with TLS: by `depalmactl`, and watched while masters die."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from depalma import Client, LocalCluster
from depalma.common.security.trust import Trust
from depalma.ctl.main import cli
from tests.system.calm import CALM, START_S
from tests.watching import watching


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    settings = {**CALM, "api_tls": "on"}
    with start_cluster(masters=3, agents=1, slots=2, settings=settings, start_s=START_S) as made:
        yield made


def options_of(cluster: LocalCluster) -> list[str]:
    masters = ",".join(cluster.masters)
    return ["--masters", masters, "--token-file", cluster.token_file, "--ca", cluster.ca, "--timeout", "60"]


@pytest.fixture
def say(cluster: LocalCluster) -> Callable[..., str]:
    def run(*words: object, code: int = 0) -> str:
        done = CliRunner().invoke(cli, [*options_of(cluster), *map(str, words)])
        assert done.exit_code == code, done.output
        return done.stdout

    return run


def test_output_is_searched_on_its_host_while_it_runs_and_afterwards(
    client: Client, say: Callable[..., str], wait_until: Callable[..., Any]
) -> None:
    job = client.command(["sh", "-c", "seq 300000; echo The End; exec sleep 600"], name="counting")
    task = f"{job.id}.0"
    wait_until(lambda: say("logs", "-n", 2, task), "300000\nThe End\n".__eq__)
    assert "counting" in say("host", "tasks", "h1")
    wait_until(lambda: say("events", "--at", "0s"), lambda text: task in text.split())
    wait_until(lambda: json.loads(say("events", "--counts", "-o", "json")), lambda rows: rows and rows[0]["running"])
    assert "HOSTS UP" in say("events", "--counts", "--since", "1m")
    say("events", "--counts", "--host", "h1", code=2)
    assert say("host", "search", "H1", "--sort", "-cpu").splitlines()[1].split()[:2] == ["h1", "up"]
    assert say("host", "search", "--state", "lost,down", "-o", "name") == ""
    for _ in range(2):
        assert say("logs", "--grep", "777", task).split() == [str(n) for n in range(300_001) if "777" in str(n)]
        assert say("logs", "--grep", "the end", job.id) == "The End\n"
        say("logs", "--case", "--grep", "the end", task, code=1)
        say("jobs", "count", "--do", "cancel")
        job.wait()
    assert say("logs", "-n", 5_000, task).split("\n")[:-2] == list(map(str, range(295_002, 300_001)))
    say("jobs", "--tag", "", "--do", "cancel", code=2)


def test_reports_on_jobs(cluster: LocalCluster, client: Client, say: Callable[..., str]) -> None:
    assert client.submit(int, "seven", base=10).exception()
    assert "'seven', base=10" in say("show", "--report", "failures", "last")
    job = client.command(["sh", "-c", "seq 50000 > out.txt"], outputs=["out.txt"])
    job.wait()
    assert "processor time" in say("show", "--report", "usage", job.id)
    hungry = client.command([sys.executable, "-c", "b'x' * 80_000_000"])
    hungry.wait()
    assert (
        80e6 < json.loads(say("show", "--report", "usage", hungry.id, "-o", "json"))["peak_memory_bytes"]["max"] < 160e6
    )
    assert say("show", "--report", "map", job.id).split() == ["TASKS", "SUCCEEDED", "0-0", "1"]
    assert "WAITING" in say("show", "--report", "timeline", job.id)
    assert say("show", "--report", "files", job.id, "-o", "name") == f"{job.id}.0\n"
    assert say("show", "--report", "files", f"{job.id}.0", "-o", "name") == "out.txt\n"
    headers = {"Authorization": f"Bearer {Path(cluster.token_file).read_text().strip()}"}
    for url in cluster.masters:
        request = urllib.request.Request(f"{url}/v1/tasks/{job.id}.0/file?name=out.txt", headers=headers)
        with urllib.request.urlopen(request, context=Trust(cluster.ca).context) as answer:
            assert answer.read().split() == [b"%d" % n for n in range(1, 50_001)]
    large = say("submit", "--memory", "900T", "--", "true").strip()
    assert "too little memory: 1" in say("why", large)
    assert "1 task at once" in say("why", large, "--memory", "10M")
    assert say("jobs", "--waiting", "-o", "name") == f"{large}\n"
    held = say("map", "--hold", "true", ":::", *"abcdef").strip()
    assert say("show", "--report", "map", held, "--first", 3, "--count", 2, "-o", "name") == "3-3\n4-4\n"


def test_code_is_compared_between_any_two_entries(say: Callable[..., str], tmp_path: Path) -> None:
    (directory := tmp_path / "pkg").mkdir()
    for files in ({"a.py": "x = 1\n", "same.py": "s\n"}, {"a.py": "x = 2\n", "b.bin": "\0"}):
        for name, text in files.items():
            (directory / name).write_text(text)
        say("code", "add", directory)
    say("code", "rollback", 1)
    assert "+++ 2/pkg/a.py\n@@ -1,1 +1,1 @@\n-x = 1\n+x = 2\npkg/b.bin: added; not text" in say("code", "diff", 2)
    assert say("code", "diff", 3, "-o", "name") == "pkg/a.py\npkg/b.bin\n"
    assert say("code", "diff", 3, "--from", 1) == ""


def test_ui_gives_a_link_that_signs_in_also_through_its_tunnel(cluster: LocalCluster, say: Callable[..., str]) -> None:
    assert say("ui", "--print", "/jobs?q=a b").startswith(f"{cluster.masters[0]}/ui/jobs?q=a%20b#code=")
    command = [sys.executable, "-m", "depalma.ctl", *options_of(cluster), "ui", "--tunnel", "--print"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as tunnel:
        try:
            assert tunnel.stdout is not None
            origin, _, code = tunnel.stdout.readline().strip().partition("/ui/#code=")
            assert origin.startswith("http://127.0.0.1:")
            body = json.dumps({"code": code}).encode()
            request = urllib.request.Request(f"{origin}/v1/sign-ins/redeem", body, {"Origin": origin})
            with urllib.request.urlopen(request) as answer:
                assert json.load(answer)["token"]
        finally:
            tunnel.send_signal(signal.SIGTERM)


def is_known_until(term: dict, moment: dict) -> bool:
    return term["term"] == moment["term"] and (term["until"] or 0) >= moment["at"]


async def test_sockets_outlast_the_leader_and_the_majority_and_the_past_is_kept(
    cluster: LocalCluster, say: Callable[..., str], tmp_path: Path
) -> None:
    token, tls = Path(cluster.token_file).read_text().strip(), Trust(cluster.ca).context
    old, jobs, past = cluster.leader(), "/v1/search/jobs?q=afterwards", "/v1/history/masters"
    one, other = (each for each in cluster.processes if each.role == "master" and each.id != old)
    say("snapshot", "save", tmp_path / "snapshot")
    async with watching(one.url, token, ssl=tls) as page, watching(other.url, token, ssl=tls) as second:
        for each in (page, second):
            await each.watch(jobs)
        await page.watch("/v1/hosts/h1")
        await page.until("/v1/hosts/h1", lambda host: host["last_seen_s"] is not None)  # only the leader knows that
        await page.watch(past)
        await page.until(past, lambda found: found["snapshots"])
        before = json.loads(say("events", "--at", "0s", "-o", "json"))
        cluster.kill(old)
        say("submit", "--name", "afterwards", "--hold", "--", "true")
        for each in (page, second):
            await each.until(jobs, lambda found: found["total"] == 1)
            await each.until("status", lambda status: status["live"] and status["leader"] != old)
        cluster.kill(other.id)
        await page.until("status", lambda status: not status["live"] and not status["leader"])
        assert (await page.watch("/v1/summary"))["hosts"]
        await asyncio.to_thread(cluster.restart, old)
        await page.until("status", lambda status: status["live"])
        await asyncio.to_thread(cluster.restart, other.id)
        say("master", "transfer", one.id)
        await page.until("status", lambda status: status["live"] and status["leader"] == one.id)
        await page.watch(past)
        await page.until(past, lambda found: found["snapshots"])  # which it can only have fetched
        # Followers look once a second, so only the rows of the killed leader are sure to have its last moments.
        await page.until(past, lambda found: any(is_known_until(term, before) for term in found["terms"]))
    then = json.loads(say("events", "--at", f"@{before['at']}", "-o", "json"))
    assert (then["leader"], then["hosts"]) == (before["leader"], before["hosts"])
    assert "s without a leader" in say("events", "--cluster", "--kind", "leader.")
