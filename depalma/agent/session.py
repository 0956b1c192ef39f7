"""The agent's connection to the leader: one at a time, with its heartbeats and reports.

A frozen leader closes no connection, and on a slow link a healthy one looks just as silent. So once an answer is
overdue, the other masters are asked while the connection stays open, and it is left only when another one is accepted.
Reconnecting after a plain timeout would restart a large frame for ever, so time in which such a frame moves does not
count as silence (`slow_links.py`). Heartbeats that wait behind the frame are also sent by a request of their own, which
keeps the lease.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import aiohttp
import msgspec

from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import AnyEvent, Connected, Disconnected, HeartbeatSent
from depalma.agent.core.warnings import warned_members
from depalma.agent.host.incarnations import Incarnations
from depalma.agent.leader_finder import ELECTION_S, LeaderFinder, Socket
from depalma.agent.monitor.clock import boottime
from depalma.agent.slow_links import LinkProgress
from depalma.model import HostFacts, Load, Report
from depalma.model.machines.hosts import HealthReport
from depalma.model.output.reported_values import size_of
from depalma.model.protocols.agents import (
    NOT_RECORDED_YET,
    Assign,
    FromAgent,
    Heartbeat,
    HeartbeatAnswer,
    MastersChanged,
    Refused,
    Reports,
    ToAgent,
    Welcome,
    decode_to_agent,
    encode,
)

log = logging.getLogger(__name__)

_BATCH_BYTES = 1024 * 1024
#: A host that has so many tasks loses nothing if it collects reports for a moment, and each frame costs a commit.
_BACKLOG_TASKS = 64
_COLLECT_S = 0.008
_HELLO_WAIT_S = 2.0
#: Heartbeats that may be under way beside the connection.
_BYPASSES = 2
_LOOK_S = 0.05


class FrameQueue:
    """Frames that wait to be sent, in order."""

    def __init__(self) -> None:
        self._frames: list[bytes] = []
        self._bulk: deque[bytes] = deque()  #: gives way to all others; the sender limits how many there are
        self._has_work = asyncio.Event()

    def put(self, frame: bytes) -> None:
        self._frames.append(frame)
        self.wake()

    def put_bulk(self, frame: bytes) -> None:
        """Adds a frame of low priority, which is sent only when no ordinary frame waits."""
        self._bulk.append(frame)
        self.wake()

    def clear(self) -> None:
        """Drops the frames of a connection that is gone."""
        self._frames.clear()
        self._bulk.clear()

    async def pump(self, socket: Socket, refill: Callable[[], list[bytes]]) -> None:
        """Sends until the connection fails; `refill` returns the reports that have collected, as frames."""
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            frames, self._frames = self._frames, []
            for frame in (*frames, *refill()):
                await socket.send_bytes(frame)
            if self._bulk:
                await socket.send_bytes(self._bulk.popleft())
                if self._bulk:
                    self.wake()

    def wake(self) -> None:
        """Makes `pump` send what is queued, and call `refill`."""
        self._has_work.set()


class LeaderSession:
    """Connects to the leader, again and again. `deliver` takes events for the core, `on_frame` the leader's frames."""

    def __init__(
        self,
        finder: LeaderFinder,
        core: AgentCore,
        facts: HostFacts,
        host: str,
        deliver: Callable[[AnyEvent], None],
        on_frame: Callable[[str, ToAgent], None],
        load: Callable[[], Load],
        incarnations: Incarnations,
        election_s: float = ELECTION_S,
    ) -> None:
        #: A leader that has not answered for so long may be replaced: the others are asked whether one of them leads.
        self._patience_s = max(ELECTION_S, election_s)
        self._reconnect_s = max(_HELLO_WAIT_S, 4 * election_s)
        self.finder = finder
        self.allowed = asyncio.Event()  #: clear between a cut-off and the rejoin
        self.allowed.set()
        self._core = core
        self.facts = facts
        self.address = ""  #: from which this host has last reached a leader
        self._host = host
        self._deliver = deliver
        self._on_frame = on_frame
        self._queue = FrameQueue()
        self._reports: list[Report] = []
        self._socket: Socket | None = None
        self._welcomed = False
        self._refusal = ""  #: the last one since the last welcome, without its numbers
        self._heartbeat = self._answered_heartbeat = 0
        self._heartbeat_s = 1.0
        self._unanswered_s: float | None = None  #: when the first frame was sent that still needs an answer
        #: Wakes `_watch` when a frame has been sent that needs an answer.
        self._asked = asyncio.Event()
        self._progress = LinkProgress()
        self._closing: set[asyncio.Task[Any]] = set()
        self._load = load
        self.health: Callable[[], HealthReport | None] = lambda: None
        self._incarnations = incarnations

    # ------------------------------------------------------------ out

    def send(self, frame: FromAgent) -> None:
        """Sends a frame if a leader is connected; otherwise drops it."""
        if self._core.connected:
            self._queue.put(encode(frame))

    def send_bulk(self, frame: FromAgent) -> None:
        """Sends a frame of low priority if a leader is connected; otherwise drops it."""
        if self._core.connected:
            self._queue.put_bulk(encode(frame))

    def report(self, reports: Iterable[Report]) -> None:
        """Sends reports, together with others that collect until the connection takes them."""
        are_first = not self._reports
        self._reports += reports
        if len(self._core.attempts) < _BACKLOG_TASKS:
            self._queue.wake()
        elif are_first:
            asyncio.get_running_loop().call_later(_COLLECT_S, self._queue.wake)

    def close(self) -> None:
        """Closes the connection."""
        self._reports.clear()
        if self._socket is not None:
            self._close(self._socket)

    def _close(self, socket: Socket) -> None:
        closing = asyncio.create_task(socket.close())  # a frozen leader does not answer the closing handshake
        self._closing.add(closing)
        closing.add_done_callback(self._closing.discard)

    async def ended(self) -> None:
        """Waits until closed connections are gone."""
        await asyncio.gather(*self._closing, return_exceptions=True)

    def _report_frames(self) -> list[bytes]:
        """Empties the collected reports into frames of bounded size, and starts timing the leader's answer."""
        reports, self._reports = self._reports, []
        if reports:
            self._expect_answer(boottime())
        frames: list[bytes] = []
        batch: list[Report] = []
        size = 0
        for report in reports:
            size += 256 + len(report.error) + (len(report.result.inline) if report.result is not None else 0)
            size += size_of(report.values)
            batch.append(report)
            if size > _BATCH_BYTES:
                frames.append(encode(Reports(tuple(batch))))
                batch, size = [], 0
        if batch:
            frames.append(encode(Reports(tuple(batch))))
        return frames

    def _expect_answer(self, now: float) -> None:
        """Starts timing the leader's silence, unless an earlier frame is still unanswered."""
        if self._unanswered_s is None:
            self._unanswered_s = now
            self._asked.set()

    # ------------------------------------------------------------ connections

    async def run(self) -> None:
        """Finds the leader, serves the connection until it ends, and begins again."""
        pause_s = 0.0
        while True:
            await self.allowed.wait()
            found: tuple[str, Socket] | None = await self.finder.find()
            self._welcomed = False
            while found is not None:
                found = await self._serve(*found)
            # After a connection that ended before the welcome there is a pause, which grows.
            pause_s = 0.0 if self._welcomed else min(0.5, pause_s + 0.02)
            await asyncio.sleep(pause_s)

    async def _serve(self, url: str, socket: Socket) -> tuple[str, Socket] | None:
        """Serves one connection. Returns that of another leader if one was found while this one was silent."""
        if not self.allowed.is_set():
            self._close(socket)
            return None
        self.finder.leader = url
        self._socket = socket
        self._queue.clear()
        self._reports.clear()
        self._unanswered_s = None
        self._answered_heartbeat = self._heartbeat
        self._progress = LinkProgress(socket.get_extra_info("socket"))
        sent_s = boottime()
        tasks: list[asyncio.Task[Any]] = []
        try:
            self.address = str((socket.get_extra_info("sockname") or ("",))[0])  # that of a laptop changes
            facts = msgspec.structs.replace(self.facts, address=self.facts.address or self.address)
            hello = self._core.hello(self._host, facts)
            await socket.send_bytes(
                encode(msgspec.structs.replace(hello, health=self.health(), over=self._incarnations.over))
            )
            self._deliver(Connected(sent_s))
            watch = asyncio.create_task(self._watch(url, sent_s))
            tasks = [
                asyncio.create_task(self._read(url, socket)),
                asyncio.create_task(self._queue.pump(socket, self._report_frames)),
                watch,
            ]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return watch.result() if watch.done() else None
        except (aiohttp.ClientError, OSError) as error:
            log.info("connection to %s: %s", url, error)
            return None
        finally:
            await self._leave(url, socket, tasks)

    async def _leave(self, url: str, socket: Socket, tasks: list[asyncio.Task[Any]]) -> None:
        """Cancels a connection's tasks, closes it and tells the core. Only network errors are swallowed."""
        for task in tasks:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        self._socket = None
        self._close(socket)
        self._deliver(Disconnected())
        if not self._refusal:
            log.info("connection to %s is gone", url)
        for result in results:
            if isinstance(result, Exception) and not isinstance(result, aiohttp.ClientError | OSError):
                raise result

    async def _read(self, url: str, socket: Socket) -> None:
        """Passes on the leader's frames until the connection ends or one is invalid. Each resets the silence timer."""
        async for message in socket:
            if message.type is not aiohttp.WSMsgType.BINARY:
                continue
            try:
                frame = decode_to_agent(message.data)
            except msgspec.MsgspecError as error:
                log.error("%s sent a frame that is none: %s", url, error)
                return
            self._unanswered_s = None
            if isinstance(frame, HeartbeatAnswer):
                self._answered_heartbeat = frame.sequence
            if isinstance(frame, Welcome):
                log.info("connected to %s (%s), term %d, lease %g s", frame.leader, url, frame.term, frame.lease_s)
                self._welcomed, self._refusal = True, ""
                self._heartbeat_s = frame.heartbeat_s
            if isinstance(frame, Refused):
                self._log_refusal(url, frame.reason)
            if isinstance(frame, Welcome | MastersChanged):
                self.finder.learn(frame.masters)
            self._on_frame(url, frame)
            if isinstance(frame, Assign):
                await asyncio.sleep(0)  # Many may have come at once, and heartbeats must pass between them.

    def _log_refusal(self, url: str, reason: str) -> None:
        """Logs each reason once. After a reboot the same one comes for minutes, with the seconds counted down."""
        before, self._refusal = self._refusal, re.sub(r"[0-9]+", "", reason)
        if self._refusal != before:
            (log.info if reason == NOT_RECORDED_YET.reason else log.warning)("%s refuses: %s", url, reason)

    async def _watch(self, url: str, since_s: float) -> tuple[str, Socket]:
        """Looks for another leader while the connected one is silent.

        Returns the first new connection that is accepted.
        """
        while True:
            if self._core.connected and self._unanswered_s is None:
                self._asked.clear()
                await self._asked.wait()
            await asyncio.sleep(max(_LOOK_S, self._patience_s - self._silent_s(since_s)))
            silent_s = self._silent_s(since_s)
            if silent_s < (self._patience_s if self._core.connected else self._reconnect_s):
                continue
            # After a while the same master is asked too: the connection may be dead without an error.
            again = silent_s > self._reconnect_s
            hunt = asyncio.create_task(self.finder.find("" if again else url))
            try:
                while self._silent_s(since_s) > _LOOK_S and (again or silent_s < self._reconnect_s):
                    await asyncio.wait([hunt], timeout=_LOOK_S)
                    if hunt.done():
                        break
                    silent_s = self._silent_s(since_s)
            finally:
                hunt.cancel()
            if not hunt.done() or hunt.cancelled():
                continue
            found = hunt.result()
            if found[0] == url and self._silent_s(since_s) <= _LOOK_S:
                self._close(found[1])  # The leader had answered; this process was only paused.
                continue
            log.warning("%s is silent, %s answers", url, found[0])
            return found

    def _silent_s(self, since_s: float) -> float:
        """Returns for how long the answer to a frame is overdue; before the welcome that is the hello."""
        if not self._core.connected:
            return boottime() - since_s
        if self._unanswered_s is None:
            return 0.0
        return self._progress.overdue_s(self._unanswered_s, boottime(), min(3.0, 3 * self._heartbeat_s))

    async def send_heartbeats(self) -> None:
        """Sends heartbeats for ever.

        While one is unanswered, as behind large frames, the next also bypass the connection.
        """
        bypasses: list[asyncio.Task[None]] = []
        async with asyncio.TaskGroup() as group:
            while True:
                await asyncio.sleep(self._heartbeat_s)
                if self._core.connected:
                    is_late = self._answered_heartbeat < self._heartbeat
                    number = self.send_heartbeat()
                    bypasses = [task for task in bypasses if not task.done()]
                    if is_late and len(bypasses) < _BYPASSES:
                        bypasses.append(group.create_task(self._bypass(number)))

    async def _bypass(self, heartbeat: int) -> None:
        """Renews the lease by an HTTP request of its own, and gives the core the result as the heartbeat's answer."""
        term = await self.finder.renew(self._core.incarnation, self._core.leases.host_s)
        if term is not None:
            self._deliver(HeartbeatAnswer(heartbeat, 0.0, term))  # the core knows when it was sent

    def send_heartbeat(self) -> int:
        """Sends a heartbeat at once, which also says whether the agent stops; returns its number."""
        self._heartbeat += 1
        now = boottime()
        self._deliver(HeartbeatSent(self._heartbeat, now))
        self._expect_answer(now)
        core, warned = self._core, warned_members(self._core.attempts.values())
        load, health, ended = self._load(), self.health(), core.ended_at_stop
        self.send(Heartbeat(self._heartbeat, now, load, core.free_slots, core.stopping, health, warned, ended))
        return self._heartbeat
