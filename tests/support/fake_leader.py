"""A fake master for tests and benchmarks of real agent processes.

It speaks the real protocol over real sockets and decides nothing: the test says what it sends, when it is silent, and
what it commits.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from aiohttp import WSMsgType, web

from chaos.waiting import TooLate
from depalma.agent.core.execution import NO_SLOT
from depalma.agent.monitor import process_tree
from depalma.common.streams.stream import Stream
from depalma.deploy.local.forked_daemons import DaemonForkServer, ForkedDaemon
from depalma.deploy.local.processes import launch, pause_s
from depalma.model import AttemptRef, JobSpec, LoadHistory, Report
from depalma.model.machines.lease import SurvivalRule
from depalma.model.machines.owner_policy import OwnerPolicy
from depalma.model.protocols import agents as wire

TOKEN = "t" * 40
_WAIT_S = 30.0


async def wait_until(look: Callable[[], Any], what: str, *, for_s: float = _WAIT_S) -> Any:
    """Returns the first true value of `look`. Errors: TooLate, which shows the last value."""
    began_s = time.monotonic()
    while True:
        seen = look()
        if seen:
            return seen
        if time.monotonic() > began_s + for_s:
            raise TooLate(f"after {for_s} s there is no {what}; last seen: {seen!r}")
        await asyncio.sleep(pause_s(began_s, longest_s=0.05))


def ref_of(report: Report) -> AttemptRef:
    """Returns the attempt of a report."""
    return report.job, report.task, report.attempt


class FakeLeader:
    """One fake master, reachable at `url`. Use it as an async context manager.

    Its lease is longer than the deadlines of `wait_until`, so no agent loses it because the machine was busy, and no
    task ends because of it. Tests of the lease set a shorter one.
    """

    def __init__(self, *, term: int = 1, lease_s: float = 60.0, heartbeat_s: float = 0.1) -> None:
        self.term = term
        self.lease_s = lease_s
        self.heartbeat_s = heartbeat_s
        self.url = ""
        self.masters: list[str] = []  #: the masters in its welcome; only itself if empty
        self.leads = True
        self.leader_url = ""  #: the leader that it names with status 421 when it does not lead
        self.answers = True  #: whether heartbeats are answered
        self.commits = True  #: whether reports are committed
        self.gives_again = True  #: assign a task again, like a master, if the agent had no free slot for it
        self.owner_policy = OwnerPolicy()
        self.survival: SurvivalRule | None = None  #: with a rule it grants every lease that is asked for
        self.owner: list[wire.OwnerReport] = []
        self.suspended: tuple[int, ...] = ()  #: suspended jobs; sent first on every connection, like a master does
        self.refusal: wire.Refused | None = None
        self.hellos: list[wire.Hello] = []
        self.reports: dict[AttemptRef, Report] = {}
        self.report_frames: list[wire.Reports] = []
        self.started: dict[AttemptRef, float] = {}
        self.beats: list[wire.Heartbeat] = []
        self.answers_to: dict[int, wire.Answer] = {}
        self.acknowledged: list[wire.CodeAcknowledged] = []
        self.problems: list[wire.CodeProblem] = []
        self.gone: list[dict[str, str]] = []
        self.blobs: dict[str, bytes] = {}
        self.refused_blobs = 0  #: requests for unknown blobs
        self.takes_blobs = True
        self.cut_after_bytes = 0  #: a blob's download breaks off after this many bytes; 0: never
        self.ranges: list[str] = []  #: requested ranges of blobs; with `check` if the agent asked for a check
        self.asked = 0  #: requests for a connection
        self._socket: web.WebSocketResponse | None = None
        self._orders = itertools.count(1)
        self._requests = itertools.count(1)
        self._told: set[int] = set()
        self._specs: dict[int, wire.JobTemplate] = {}
        self._assigned: dict[AttemptRef, wire.Assignment] = {}
        self._streams: dict[str, Stream] = {}  #: the users' ends, by ticket
        self._runner: web.AppRunner | None = None

    async def __aenter__(self) -> FakeLeader:
        app = web.Application(client_max_size=64 * 1024 * 1024)
        app.router.add_get("/v1/agent", self._agent)
        app.router.add_post("/v1/agent/gone", self._gone)
        app.router.add_get("/v1/agent/streams/{ticket}", self._carry_stream)
        app.router.add_get("/v1/blobs/{digest}", self._get_blob)
        app.router.add_put("/v1/blobs/{digest}", self._put_blob)
        self._runner = web.AppRunner(app, shutdown_timeout=0.2)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0)
        await site.start()
        port = self._runner.addresses[0][1]
        self.url = f"http://127.0.0.1:{port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.drop()
        if self._runner is not None:
            await self._runner.cleanup()

    # ------------------------------------------------------------ for the test

    @property
    def connected(self) -> bool:
        """Returns whether the agent that said hello last is connected and welcomed."""
        return self._socket is not None and not self._socket.closed

    async def drop(self) -> None:
        """Closes the connection."""
        if self._socket is not None:
            await self._socket.close()
            self._socket = None

    async def send(self, frame: wire.ToAgent) -> None:
        """Sends any frame."""
        assert self._socket is not None, "no agent is connected"
        await self._socket.send_bytes(wire.encode(frame))

    async def enter(self, wanted: wire.OpenExec, on_message: Callable[[memoryview], None]) -> Stream:
        """Opens an exec session, and returns the user's end of its stream."""
        key, stream = f"key{len(self._streams)}", Stream()
        self._streams[key], stream.on_message = stream, on_message
        await self.send(wire.ConnectStream(key, wanted.job, key, 60, wanted))
        return stream

    async def renew(self) -> None:
        """Makes the agent start as a new incarnation without tasks, and clears the records."""
        before = self.hellos[-1].incarnation
        self.suspended = ()
        self.refusal = wire.Refused("the next test begins", stop=True, restart_incarnation=True)
        await self.drop()
        await wait_until(lambda: self.connected and self.hellos[-1].incarnation != before, "new incarnation")
        for seen in (self.reports, self.started, self.answers_to, self.blobs, self._assigned):
            seen.clear()
        for list_seen in (self.report_frames, self.beats, self.acknowledged, self.problems, self.ranges, self.gone):
            list_seen.clear()
        self.answers = self.commits = self.gives_again = True
        self.refused_blobs = self.cut_after_bytes = 0

    def job(self, number: int, spec: JobSpec, *, code_index: int = 0, tree_digest: str = "") -> None:
        """Defines a job; its template is sent with its first task."""
        self._specs[number] = wire.JobTemplate(number, spec, code_index, tree_digest)

    async def assign(self, *tasks: wire.Assignment, term: int | None = None) -> None:
        """Assigns tasks of defined jobs."""
        self._assigned.update({(task.job, task.task, task.attempt): task for task in tasks})
        fresh = {task.job for task in tasks} - self._told
        self._told |= fresh
        templates = tuple(self._specs[job] for job in sorted(fresh))
        await self.send(wire.Assign(next(self._orders), self.term if term is None else term, templates, tasks))

    async def run(
        self, spec: JobSpec, *, job: int = 1, argument: bytes | None = None, for_s: float = _WAIT_S
    ) -> Report:
        """Runs one task and returns its report."""
        self.job(job, spec)
        await self.assign(wire.Assignment(job, 0, 1, 1, argument))
        return await self.report((job, 0, 1), for_s=for_s)

    async def report(self, ref: AttemptRef, *, for_s: float = _WAIT_S) -> Report:
        """Waits for the report of an attempt."""
        report: Report = await wait_until(lambda: self.reports.get(ref), f"report of {ref}", for_s=for_s)
        return report

    async def kill(self, refs: Iterable[AttemptRef], outcome: str = "cancelled", reason: str = "asked to") -> None:
        """Orders attempts to be ended."""
        await self.send(wire.Kill(next(self._orders), self.term, tuple(refs), outcome, reason))

    async def forget(self, refs: Iterable[AttemptRef]) -> None:
        """Orders attempts to be forgotten."""
        await self.send(wire.Forget(next(self._orders), self.term, tuple(refs)))

    async def suspend(self, *jobs: int) -> None:
        """Sends the suspended jobs."""
        self.suspended = jobs
        await self.send(wire.Suspended(next(self._orders), self.term, jobs))

    async def code(self, *entries: Any, again: bool = False) -> None:
        """Sends entries of the code log."""
        await self.send(wire.CodeLog(next(self._orders), self.term, entries, again))

    async def ask_output(self, ref: AttemptRef, stream: str = "stdout", offset: int = 0) -> wire.Output:
        """Asks for output and returns the answer."""
        number = next(self._requests)
        await self.send(wire.AskOutput(number, *ref, stream, offset, 1 << 20))
        answer = await wait_until(lambda: self.answers_to.get(number), "output")
        assert isinstance(answer, wire.Output)
        return answer

    async def ask_processes(self, job: int | None = None) -> wire.Processes:
        """Asks for processes and returns the answer."""
        number = next(self._requests)
        await self.send(wire.AskProcesses(number, job))
        answer = await wait_until(lambda: self.answers_to.get(number), "processes")
        assert isinstance(answer, wire.Processes)
        return answer

    async def ask_load(self, last_s: float) -> LoadHistory:
        """Asks for the load of the last seconds and returns the answer."""
        number = next(self._requests)
        await self.send(wire.AskLoadHistory(number, last_s))
        answer = await wait_until(lambda: self.answers_to.get(number), "history")
        assert isinstance(answer, wire.LoadHistoryAnswer)
        return answer.history

    def put(self, data: bytes) -> str:
        """Stores a blob and returns its digest."""
        digest = hashlib.sha256(data).hexdigest()
        self.blobs[digest] = data
        return digest

    # ------------------------------------------------------------ for the agent

    async def _agent(self, request: web.Request) -> web.StreamResponse:
        self.asked += 1
        if not self.leads:
            return web.json_response(
                {"title": "not the leader"}, status=421, headers={"Depalma-Leader": self.leader_url}
            )
        if request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return web.json_response({"title": "token"}, status=401)
        socket = web.WebSocketResponse(
            max_msg_size=wire.MAX_FRAME_BYTES, compress=False, timeout=0.2, protocols=(wire.SUBPROTOCOL,)
        )
        await socket.prepare(request)
        hello = wire.decode_from_agent((await socket.receive()).data)
        assert isinstance(hello, wire.Hello)
        self._socket = None
        self.hellos.append(hello)
        if self.refusal is not None:
            refusal, self.refusal = self.refusal, None
            await socket.send_bytes(wire.encode(refusal))
            await socket.close()
            return socket
        self._told.clear()
        await socket.send_bytes(wire.encode(self._welcome()))
        await socket.send_bytes(wire.encode(wire.Suspended(next(self._orders), self.term, self.suspended)))
        self._socket = socket
        async for message in socket:
            if message.type is WSMsgType.BINARY:
                await self._frame(socket, wire.decode_from_agent(message.data))
        return socket

    def _welcome(self) -> wire.Welcome:
        masters = tuple(self.masters or [self.url])
        known = self.owner[-1] if self.owner else wire.OwnerReport()
        return wire.Welcome(
            self.term, "fake", self.lease_s, self.heartbeat_s, masters,
            owner_policy=self.owner_policy, owner_known=known, survival=self.survival,
        )  # fmt: skip

    async def set_owner(self, **fields: Any) -> None:
        """Changes the owner policy and sends it."""
        self.owner_policy = OwnerPolicy(**fields)
        await self.send(self._welcome())

    async def _frame(self, socket: web.WebSocketResponse, frame: wire.FromAgent) -> None:
        match frame:
            case wire.Heartbeat():
                self.beats.append(frame)
                if self.answers:
                    answer = wire.HeartbeatAnswer(frame.sequence, frame.sent_s, self.term)
                    await socket.send_bytes(wire.encode(answer))
            case wire.Reports():
                again = [self._assigned[ref_of(report)] for report in frame.reports if self._comes_again(report)]
                reports = tuple(report for report in frame.reports if not self._comes_again(report))
                if reports:
                    self.report_frames.append(wire.Reports(reports))
                self.reports.update({ref_of(report): report for report in reports})
                if self.commits:
                    await socket.send_bytes(wire.encode(wire.ReportsCommitted(tuple(map(ref_of, frame.reports)))))
                if again:
                    await self.assign(*again)
            case wire.AskLeases():
                await socket.send_bytes(wire.encode(wire.LeasesGranted(frame.leases)))
            case wire.Started():
                self.started.update({(job, task, attempt): at for job, task, attempt, at in frame.tasks})
            case wire.CodeAcknowledged():
                self.acknowledged.append(frame)
            case wire.OwnerReport():
                self.owner.append(frame)
            case wire.CodeProblem():
                self.problems.append(frame)
            case wire.Processes() | wire.LoadHistoryAnswer() | wire.Output():
                self.answers_to[frame.request] = frame
            case wire.Samples() | wire.WorkersEnded() | wire.CardList() | wire.EnvironmentList() | wire.ImageList():
                pass  # The agent sends these by itself.
            case _:
                raise AssertionError(f"unexpected {frame}")

    def _comes_again(self, report: Report) -> bool:
        wanted = self.gives_again and self.commits  # the agent refuses it again before its report is committed
        return wanted and report.error == NO_SLOT and ref_of(report) in self._assigned

    async def _carry_stream(self, request: web.Request) -> web.WebSocketResponse:
        """Plays the user's end of a stream on the agent's connection, where a master would relay to a client."""
        socket: Any = web.WebSocketResponse(timeout=0.2)  # A stream uses it as it does the socket of a client.
        await socket.prepare(request)
        await self._streams[request.match_info["ticket"]].carry(socket, speaks_first=False)
        return socket  # type: ignore[no-any-return]

    async def _gone(self, request: web.Request) -> web.Response:
        if not self.leads:
            return web.Response(status=421, headers={"Depalma-Leader": self.leader_url})
        self.gone.append(await request.json())
        return web.Response(status=204)

    async def _get_blob(self, request: web.Request) -> web.StreamResponse:
        data = self.blobs.get(request.match_info["digest"])
        self.refused_blobs += data is None
        if data is None:
            return web.Response(status=404)
        begin = request.http_range.start or 0
        self.ranges.append(f"{begin}-" + ("check" if "check" in request.query else ""))
        answer = web.StreamResponse(status=206 if begin else 200, headers={"Content-Length": str(len(data) - begin)})
        await answer.prepare(request)
        cut = self.cut_after_bytes
        await answer.write(data[begin:cut] if cut else data[begin:])
        if cut and request.transport is not None:
            request.transport.abort()
        return answer

    async def _put_blob(self, request: web.Request) -> web.Response:
        if not self.takes_blobs:
            return web.Response(status=503)
        data = await request.read()
        if hashlib.sha256(data).hexdigest() != request.match_info["digest"]:
            return web.Response(status=400)
        self.put(data)
        return web.Response(status=201)


class AgentProcess:
    """A real agent process that connects to the given masters. Its log is `folder/agent.log`."""

    def __init__(self, directory: Path, masters: list[str], *, slots: int = 2, **settings: object) -> None:
        self.folder = directory
        self.root = directory / "agent"
        self.log = directory / "agent.log"
        secrets = directory / "secrets"
        secrets.mkdir(parents=True, exist_ok=True)
        (secrets / "agent.token").write_text(TOKEN)
        ports = [int(url.rsplit(":", 1)[1]) for url in masters]
        lines = ["masters:"]
        lines += [
            f"  - {{id: m{p}, host: 127.0.0.1, port: {p}, raft_port: {p % 60000 + 1}, dir: /nowhere}}" for p in ports
        ]
        lines += [f"hosts:\n  - {{name: h1, slots: {slots}, dir: '{self.root}'}}", f"secrets: '{secrets}'"]
        lines += ["settings:", *[f"  {name}: {value}" for name, value in {"heartbeat_s": 0.1, **settings}.items()]]
        self.config = directory / "cluster.yaml"
        self.config.write_text("\n".join(lines))
        self.process: subprocess.Popen[bytes] | ForkedDaemon | None = None
        self._fork_server: DaemonForkServer | None = None

    def start(self, fork_server: DaemonForkServer | None = None, *, wrapper: Iterable[str] = ()) -> None:
        """Starts the agent: by a fork if a server is given, which spares it the imports; or through a wrapper.

        Later starts use the same server.
        """
        self._fork_server = fork_server or self._fork_server
        self.log.touch()  # A forked agent opens its log only after `launch` has returned.
        argv = [*wrapper, sys.executable, "-m", "depalma.remote", "--config", str(self.config), "--name", "h1"]
        self.process = launch(argv, Path.cwd(), os.environ, self.log, self._fork_server)

    @property
    def pid(self) -> int:
        """Returns the agent's process id."""
        assert self.process is not None
        return self.process.pid

    def install(self, name: str, source: str) -> dict[str, str]:
        """Writes a module that counts as a library. Returns the variables with which a job finds it."""
        installed = self.folder / "site-packages"
        installed.mkdir(exist_ok=True)
        (installed / f"{name}.py").write_text(source)
        return {"PYTHONPATH": str(installed)}

    def signal(self, number: int) -> None:
        """Signals the agent, but not its monitor."""
        os.kill(self.pid, number)

    def monitor_pid(self) -> int:
        """Returns the process id of the agent's monitor, 0 if there is none."""
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
        for child in children:
            with contextlib.suppress(OSError):  # it has just ended
                if b"monitor.py" in Path(f"/proc/{child}/cmdline").read_bytes():
                    return int(child)
        return 0

    def below(self) -> list[str]:
        """Returns the command lines of the agent's descendants."""
        words = (process_tree.read(f"/proc/{pid}/cmdline") for pid, _ in process_tree.descendants(self.pid))
        return [line.removesuffix(b"\0").replace(b"\0", b" ").decode(errors="replace") for line in words if line]

    async def exit_code(self, *, for_s: float = _WAIT_S) -> int:
        """Waits for the agent to end and returns its exit code."""
        process = self.process
        assert process is not None
        await wait_until(lambda: process.poll() is not None, "end of the agent", for_s=for_s)
        assert process.returncode is not None
        return process.returncode

    async def stop(self) -> None:
        """Stops the agent and its monitor, by force if necessary."""
        if self.process is not None and self.process.poll() is None:
            self.signal(signal.SIGCONT)
            self.signal(signal.SIGTERM)
            try:
                await self.exit_code()
            except AssertionError:
                self.signal(signal.SIGKILL)
                await self.exit_code()
        self.process = None
