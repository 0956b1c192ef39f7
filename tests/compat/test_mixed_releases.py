"""Masters, agents and clients of released versions work together with today's; see README.md."""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import json
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from chaos.waiting import guarantee
from depalma import Client, Rejected
from tests.compat.mixed_cluster import AGENTS, MASTERS, MixedCluster, wait_until
from tests.compat.releases import RELEASES_IN_TURN, Release, need_agents_of, released, today

LOAD = Path(__file__).with_name("steady_load.py")
#: What the program of docs/python.md prints, whatever the release.
PRINTED = (
    "[2, 4, 4]", "10 1000 4", "3 failed [3, 3, 3]\n1\nhello Ada\nhello Alan\n", "ZeroDivisionError", "unknown_job",
    "1 ()\nhello you\n", "[('h1', 'up', 1), ('h2', 'up', 1)]", "3\n[2, 4, 4]\n",
)  # fmt: skip
#: Four tasks of the array wait for the end of the exchange, so that it outlasts that; no more than four run at a time.
ARRAY = "0-39%4"
ARRAY_SCRIPT = """say() { echo "$1 $DEPALMA_JOB_ID.$DEPALMA_TASK_INDEX $DEPALMA_ATTEMPT" >>"$0"; }
say begin
case $DEPALMA_TASK_INDEX in *0) until test -e "$0.over"; do sleep 0.2; done ;; esac
say end"""
#: Each client submits at least this often for each process that is exchanged, however fast or slow the machine is.
ROUNDS_PER_STEP = 2
PACKAGE = "import depalma\n\ndef where(_): return [{version}, depalma.__file__]\n"

pytestmark = pytest.mark.timeout(400)  # it takes less than a minute, but for a busy machine


@pytest.fixture(scope="module", params=RELEASES_IN_TURN)
def old(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Release:
    """A released version."""
    return released(request.param, tmp_path_factory)


class Receiver:
    """What a webhook of a cluster told, in the order in which it came."""

    def __init__(self) -> None:
        receiver = self
        self.secret = ""
        self.told: list[dict[str, Any]] = []
        self.forged = 0

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                size_bytes = int(self.headers["Content-Length"])
                body = self.rfile.read(size_bytes)
                if len(body) < size_bytes:
                    return  # The leader was stopped while it sent this, and the next one sends it again.
                signed = self.headers["Depalma-Timestamp"].encode() + b"." + body
                wanted = "v1=" + hmac.new(receiver.secret.encode(), signed, hashlib.sha256).hexdigest()
                receiver.forged += self.headers["Depalma-Signature"] != wanted
                receiver.told.append(json.loads(body))
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: object) -> None:
                """Says nothing."""

        self._server = HTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}/"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,), name="receiver")
        self._thread.start()

    def stop(self) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()


@dataclass
class Exchange:
    """What there was to see while each process was exchanged, and what the clients were told."""

    old: Release
    cluster: MixedCluster
    marks: Path
    receiver: Receiver
    array: int = 0
    #: by the release of the client: the process of steady_load.py
    clients: dict[str, subprocess.Popen[str]] = field(default_factory=dict)
    #: by the release of the client: what steady_load.py printed
    loads: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: in order: process, release
    steps: list[tuple[str, str]] = field(default_factory=list)

    def step(self, name: str, release: Release, code_version: int) -> None:
        """Exchanges one process. Then all are of the release that they should be, and the agents run work on it."""
        began_s = time.monotonic()
        due = {client: self.rounds(client) + ROUNDS_PER_STEP for client in self.clients}
        self.cluster.exchange(name, release)
        print(f"{name} is of {release.name} after {time.monotonic() - began_s:.1f} s")  # noqa: T201
        self.steps.append((name, release.name))
        assert self.cluster.strangers() == []
        if name in AGENTS:
            self.check_agent(name, code_version)
        wait_until(lambda: all(self.rounds(client) >= due[client] for client in due), what="both clients go on")

    def rounds(self, client: str) -> int:
        """Returns how many rounds the client of a release has submitted. Fails if the client has ended."""
        assert self.clients[client].poll() is None, self.clients[client].communicate()
        return Path(f"{self.marks}.{client}").stat().st_size

    def acknowledged(self) -> list[int]:
        """Returns the ids of the array and of all jobs that the clients have submitted."""
        return [self.array, *(job for load in self.loads.values() for job in load["jobs"].values())]

    def check_agent(self, name: str, code_version: int) -> None:
        """Functions on this host find the newest code, and the package of the agent's own release."""
        with self.cluster.client() as client:
            job = client.map("mine:where", [None], on_host=name, name=f"where-{name}-{len(self.steps)}")
            try:
                job.wait(60)
            except TimeoutError as error:
                logs = [self.cluster.tail(daemon) for daemon in (name, self.cluster.leader())]
                error.add_note("\n".join([f"a function on {name}:", *job.explain(), *logs]))
                raise
            (found,) = job.results()
            # Large data is an attachment only if all can take one.
            assert list(client.map(len, [bytes(1 << 20)], on_host=name, name=f"large-{len(self.steps)}").results()) == [
                1 << 20
            ]
        package = self.cluster.releases[name].source / "depalma" / "__init__.py"
        assert found == [code_version, str(package)], f"a function on {name}"

    def jobs(self) -> dict[str, list[int]]:
        """Returns the ids of all jobs by their names."""
        found: dict[str, list[int]] = {}
        page: dict[str, Any] = {"next": None, "more": True}
        with self.cluster.client() as client:
            while page["more"]:
                page = client.get("/v1/jobs", all=1, limit=1000, before=page["next"])
                for job in page["jobs"]:
                    found.setdefault(job["name"], []).append(job["id"])
        return found


@pytest.fixture(scope="module")
def exchange(old: Release, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Exchange]:
    """A cluster that began with a release and has become today's, under load.

    First the followers, then the agents: so the old leader has led new masters and agents. One follower goes back
    before the leader is upgraded, as none can once all are new. In the end a new leader has an old master and agent.
    """
    need_agents_of(old)
    directory = tmp_path_factory.mktemp("exchange")
    with contextlib.ExitStack() as running:
        receiver = Receiver()
        running.callback(receiver.stop)
        cluster = running.enter_context(MixedCluster(directory, old))
        cluster.start(old)
        assert cluster.strangers() == []
        it = Exchange(old, cluster, directory / "marks", receiver)
        _prepare(it)
        it.clients = {release.name: running.enter_context(_load(it, release)) for release in (old, today())}
        _exchange_all(it)
        it.marks.with_name("marks.over").touch()
        it.loads = {name: _end_load(name, load) for name, load in it.clients.items()}
        with cluster.client() as client:  # The clients have waited for their functions, but not for commands.
            for job in it.acknowledged():
                client.job(job).wait(60)
        yield it


def _prepare(it: Exchange) -> None:
    """What is there before the first exchange: code, a schedule, a webhook, an array that outlasts everything."""
    with it.cluster.client() as client:
        _add_code(it, client, 1)
        client.add_schedule("minutely", "* * * * *", ["true"])
        it.receiver.secret = client.add_webhook("all", it.receiver.url, kinds=["job.*"]).secret
        array = client.command(["/bin/sh", "-c", ARRAY_SCRIPT, str(it.marks)], array=ARRAY, priority=5)
        it.array = array.id


def _add_code(it: Exchange, client: Client, version: int) -> None:
    package = it.cluster.directory / "mine"
    package.mkdir(exist_ok=True)
    (package / "__init__.py").write_text(PACKAGE.format(version=version))
    added = client.add_code(package)
    assert (added.index, list(added.missing)) == (version, [])


@contextlib.contextmanager
def _load(it: Exchange, release: Release) -> Iterator[subprocess.Popen[str]]:
    """A client of this release, which has begun to submit."""
    arguments = [release.name, ",".join(it.cluster.urls), it.cluster.token_file, it.marks]
    with subprocess.Popen(
        [sys.executable, LOAD, *arguments], env=release.environment(), cwd=it.cluster.directory,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    ) as load:  # fmt: skip
        try:
            assert load.stdout is not None
            assert load.stdout.readline() == "begun\n", load.communicate()
            yield load
        finally:
            load.kill()


def _end_load(name: str, load: subprocess.Popen[str]) -> dict[str, Any]:
    stdout, stderr = load.communicate(timeout=100)
    assert load.returncode == 0, f"the client of {name} ended with {load.returncode}: {stderr}"
    said: dict[str, Any] = json.loads(stdout)
    return said


def _exchange_all(it: Exchange) -> None:
    old, new = it.old, today()
    for _ in MASTERS[1:]:
        leader = it.cluster.leader()
        it.step(next(name for name in MASTERS if name != leader and it.cluster.releases[name] == old), new, 1)
    for name in AGENTS[:2]:
        it.step(name, new, 1)
    with it.cluster.client() as client:
        _add_code(it, client, 2)  # while one agent and the leader are old
    it.step(AGENTS[2], new, 2)
    (last,) = (name for name in MASTERS if it.cluster.releases[name] == old)
    follower = next(name for name in MASTERS if name != last)
    it.step(follower, old, 2)
    it.step(last, new, 2)
    with it.cluster.client() as client:
        client.transfer(last)
    it.step(AGENTS[0], old, 2)


# ---------------------------------------------------------------- what the exchange has left


def test_each_submission_is_there_once(exchange: Exchange) -> None:
    """By name, as clients of both releases were told; and a key that is sent again is still known."""
    there = exchange.jobs()
    for name, load in exchange.loads.items():
        source = (exchange.old if name == exchange.old.name else today()).source
        assert load["package"] == str(source / "depalma")
        assert load["wrong"] == []
        assert load["rounds"] > 10
        assert {job: (there.get(job), [id]) for job, id in load["jobs"].items() if there.get(job) != [id]} == {}


def test_each_task_succeeded_once_and_never_ran_twice_at_a_time(exchange: Exchange) -> None:
    """One attempt succeeded, and it ran from begin to end; none said anything after a later one had begun."""
    marks: dict[str, list[tuple[str, int]]] = {}
    for line in exchange.marks.read_text().splitlines():
        word, task, attempt = line.split()
        marks.setdefault(task, []).append((word, int(attempt)))
    wrong = {}
    total = 0
    with exchange.cluster.client() as client:
        for job in exchange.acknowledged():
            for task in client.job(job).tasks():
                total += 1
                good = [attempt.number for attempt in task.attempts if attempt.state == "succeeded"]
                said = marks.get(task.id, [])
                attempts = [attempt for _, attempt in said]
                whole = len(good) == 1 and [word for word, attempt in said if attempt == good[0]] == ["begin", "end"]
                if task.state != "succeeded" or not whole or attempts != sorted(attempts):
                    wrong[task.id] = (task.state, task.attempts, said)
    assert wrong == {}
    assert total == 40 + sum(5 * load["rounds"] for load in exchange.loads.values())
    assert len(marks) == total


def test_events_have_no_hole(exchange: Exchange) -> None:
    with exchange.cluster.client() as client:
        indices = [event.index for event in client.events(0)]
    assert indices == list(range(1, len(indices) + 1))


def test_the_audit_log_is_kept_and_users_need_masters_that_know_them(exchange: Exchange) -> None:
    with exchange.cluster.client() as client:
        client.transfer(next(name for name in MASTERS if exchange.cluster.releases[name] != exchange.old))
        job = client.command(["true"], user="ann").wait(60)
        assert [(one.target, one.token) for one in client.audit(person="ann")] == [(str(job.id), "shared")]
        if exchange.old.name == "0.1":
            (old_master,) = (name for name in MASTERS if exchange.cluster.releases[name] == exchange.old)
            with pytest.raises(Rejected, match=old_master):
                client.add_user("ann")
        else:
            client.add_user("ann")
            assert [user.name for user in client.users()] == ["ann"]
        with guarantee():
            wait_until(client.masters, lambda views: len({one.state_hash for one in views}) == 1, what="one state")


def test_the_webhook_was_told_everything_in_order(exchange: Exchange) -> None:
    """Each id came, in order; one may come twice. The end of each job of the clients is among them."""
    with exchange.cluster.client() as client:
        hook = wait_until(lambda: client.webhook("all"), lambda hook: hook.waiting == 0, what="all was delivered")
    told = {delivery["id"]: delivery["event"] for delivery in exchange.receiver.told}
    assert list(told) == list(range(1, len(told) + 1))
    assert len(told) >= hook.delivered
    assert exchange.receiver.forged == 0
    ended = Counter(event["job"] for event in told.values() if event["kind"] == "job.finished")
    assert [job for job in exchange.acknowledged() if ended[job] != 1] == []


def test_a_schedule_goes_on(exchange: Exchange) -> None:
    """One job for each minute that has begun since it was made, by whichever release led then."""
    with exchange.cluster.client() as client:
        (schedule,) = wait_until(client.schedules, lambda found: found[0].runs > 0, what="a tick", within_s=90)
        ticks = [event for event in client.events(0) if event.kind == "schedule.ticked"]
        assert schedule.runs <= len(ticks) <= client.schedules()[0].runs  # a minute may begin between the reads
        first = schedule.created_at // 60 * 60 + 60
        assert [event.detail["tick_at"] for event in ticks] == [first + 60 * number for number in range(len(ticks))]
        assert len({event.job for event in ticks}) == len(ticks)
        assert {client.job(event.job).wait(60).state for event in ticks if event.job} == {"succeeded"}


# ---------------------------------------------------------------- a day's work, clients and clusters of two releases


@pytest.fixture(params=["a released client", "today's client"])
def client_and_cluster(request: pytest.FixtureRequest, old: Release) -> tuple[Release, Release]:
    """Who asks, and who answers."""
    if request.param == "a released client":
        return old, today()
    need_agents_of(old)
    return today(), old


def test_the_released_page_on_python_still_runs(
    client_and_cluster: tuple[Release, Release], old: Release, tmp_path: Path
) -> None:
    """docs/python.md, as that release had it, is a program; its cluster consists of processes of the other release."""
    mine, theirs = client_and_cluster
    page = (old.source / "docs" / "python.md").read_text()
    blocks = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    assert len(blocks) >= 9
    handed_on = f"import os, sys, depalma\nos.environ['PYTHONPATH'] = {str(theirs.source)!r}\n"
    look = "[sys.executable, '-c', 'import depalma; print(depalma.__file__)']"
    who = f"print(depalma.__file__, client.command({look}).wait().logs(), sep='\\n')\n"
    program = tmp_path / "page.py"
    program.write_text("\n".join([handed_on, blocks[0], who, *blocks[1:]]))
    printed = mine.run("-W", "error", program, folder=tmp_path).stdout
    assert printed.splitlines()[:2] == [str(one.source / "depalma" / "__init__.py") for one in (mine, theirs)]
    assert [words for words in PRINTED if words not in printed] == [], printed


def test_a_day_at_the_command_line(client_and_cluster: tuple[Release, Release], tmp_path: Path) -> None:
    mine, theirs = client_and_cluster
    with MixedCluster(tmp_path, theirs, masters=1, agents=1) as cluster:
        cluster.start(theirs)
        _work_at_the_command_line(mine, cluster, tmp_path)


def _work_at_the_command_line(release: Release, cluster: MixedCluster, directory: Path) -> None:
    def ctl(*arguments: str, code: int = 0) -> str:
        return release.run("-m", "depalma.ctl", *arguments, folder=directory, code=code, **cluster.variables).stdout

    def value(*arguments: str) -> Any:
        return json.loads(ctl("-o", "json", *arguments))

    assert ctl("run", "--", "sh", "-c", "echo out; exit 3", code=3) == "out\n"
    assert ctl("map", "--name", "doubled", "--wait", "echo {}{}", ":::", "1", "2", "3") == "2\n"
    assert ctl("logs", "last") == "11\n22\n33\n"
    assert ctl("submit", "--output", "*.txt", "--wait", "--", "sh", "-c", "echo kept >a.txt") == "3\n"
    ctl("result", "3", "--output", "files")
    assert (directory / "files" / "a.txt").read_text() == "kept\n"
    slow = value("submit", "--name", "slow", "--array", "0-1", "--", "sleep", "60")
    assert slow == {"id": 4, "tasks": 2}
    assert ctl("cancel", "4") == "4\n"
    shown = value("show", "4")
    assert (shown["name"], shown["state"], shown["tasks"]["cancelled"]) == ("slow", "cancelled", 2)
    assert [(job["id"], job["state"]) for job in value("jobs")] == [
        (4, "cancelled"), (3, "succeeded"), (2, "succeeded"), (1, "failed"),
    ]  # fmt: skip

    (directory / "tools.py").write_text("def twice(number): return 2 * number\n")
    assert ctl("code", "add", "tools.py") == "1\n"
    call = "from depalma import Client\nwith Client() as client: print(client.submit('tools:twice', 21).result())"
    assert release.run("-c", call, folder=directory, **cluster.variables).stdout == "42\n"
    assert ctl("result", "last") == "42\n"

    if "--tty" in ctl("run", "--help"):
        assert "inside" in ctl("run", "--tty", "--", "sh", "-c", "test -t 1 && echo inside")  # by an exec session

    assert value("host", "drain", "h1", "--wait")["state"] == "drained"
    assert [(host["name"], host["state"]) for host in value("host", "ls")] == [("h1", "drained")]
    assert "h1" in ctl("top")
    if "--both" in ctl("logs", "--help"):  # today's command line makes do with what older masters know
        assert ctl("logs", "2", "--both") == ctl("logs", "2", "--both", "-f") == "11\n22\n33\n"
        assert "doubled" in ctl("show", "2")
        assert ctl("jobs", "--me", "--failed", "-o", "name") == "1\n"
