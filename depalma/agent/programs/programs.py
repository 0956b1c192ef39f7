"""Brings the pilots of this host together with the connections of their programs (docs/adr/0099).

The core knows a pilot as an attempt that runs in a worker, and ends, suspends and reports it like any other. This part
only decides when a pilot that nothing has ended lets go of its slot.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import pickle
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

import aiohttp

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.monitor.clock import boottime
from depalma.agent.programs import value_transfers
from depalma.agent.programs.connection import ProgramConnection
from depalma.agent.programs.pilot_link import BAD_ANSWER, PilotLink, source_table
from depalma.agent.programs.values import HostValues, Value
from depalma.agent.runner import Runner
from depalma.agent.workers.worker_handle import WorkerHandle
from depalma.model import AttemptRef
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.protocols import direct_calls as wire
from depalma.model.protocols.agents import GiveWay, Welcome
from depalma.model.protocols.blobs import AdmitProgram

if TYPE_CHECKING:
    from aiohttp import web

#: A pilot without calls ends after this time. The next one costs a few milliseconds, and finds the same worker.
IDLE_S = 0.25
#: No call starts in a pilot of this age, so that counts and accounts stay current. It waits as long for its program.
LIFE_S = 10.0
_LOOK_S = 0.05
_KEPT_TICKETS = 4
_FEW_SOURCES = 64


@dataclass
class _Admission:
    """The leader's word that a program lives, and that its user still has access."""

    for_s: float = 0.0
    until_s: float = 0.0
    tickets: list[str] = field(default_factory=list)
    connection: ProgramConnection | None = None


class Programs(AttemptListener):
    """All programs and pilots of this host. `http` gives a session without the agent's token."""

    def __init__(
        self,
        core: AgentCore,
        runner: Runner,
        deliver: Callable[[ev.AnyEvent], None],
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        http: Callable[[], aiohttp.ClientSession],
    ) -> None:
        self._core = core
        self._runner = runner
        self._deliver = deliver
        self._spawn = spawn
        self._http = http
        self._values = HostValues(runner.root / "blobs" / "out")
        self._admissions: dict[tuple[str, str], _Admission] = {}  #: by user and program
        self._pilots: dict[AttemptRef, PilotLink] = {}
        self._timer: asyncio.TimerHandle | None = None

    # ------------------------------------------------------------ the leader

    def admit(self, order: AdmitProgram) -> None:
        """Admits a program, or prolongs its admission."""
        if order.ticket and not self._admissions:
            self._values.measure()
        if order.ticket or self.is_admitted(order.user, order.program):
            admission = self._admissions.setdefault((order.user, order.program), _Admission())
            admission.for_s, admission.until_s = order.for_s, boottime() + order.for_s
            admission.tickets = [*admission.tickets, *filter(None, [order.ticket])][-_KEPT_TICKETS:]

    def is_admitted(self, user: str, program: str) -> bool:
        """Returns whether a program of this user may use the host."""
        return (user, program) in self._admissions

    def give_way(self, frame: GiveWay) -> None:
        """Ends pilots once they run no call."""
        for pilot in [self._pilots[ref] for ref in frame.pilots if ref in self._pilots]:
            pilot.is_leaving = True
            self._look_at(pilot, boottime())

    def welcomed(self, welcome: Welcome) -> None:
        """Gives each program the time to find a new leader."""
        for admission in self._admissions.values():
            admission.until_s = boottime() + admission.for_s

    async def sampled(self, running: list[Running]) -> None:
        """Drops the programs that the leader has not heard for too long, and shows the others that this host lives."""
        if self._admissions:
            self._values.measure()
        for name, admission in list(self._admissions.items()):
            if self._core.connected and boottime() > admission.until_s:
                del self._admissions[name]
                if admission.connection is not None:
                    admission.connection.close()
            elif admission.connection is not None:
                admission.connection.send(wire.Returned(()))  # a sign of life

    def forget_all(self) -> None:
        """Ends all connections: every process was killed, or is about to be."""
        for pilot in list(self._pilots.values()):
            self._end(pilot)
        for admission in self._admissions.values():
            if admission.connection is not None:
                admission.connection.close()

    # ------------------------------------------------------------ requests

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse | None:
        """Answers a request for calls or for a value. Returns None if it is not allowed."""
        from aiohttp import web

        name = request.path.removeprefix(wire.VALUES_PATH)
        if request.method == "GET" and name in self._values.by_secret:
            return await value_transfers.send(request, self._values.by_secret[name])
        ticket = request.headers.get("Authorization", "").removeprefix("Bearer ").encode(errors="replace")
        for program, admission in self._admissions.items():
            if not any(hmac.compare_digest(ticket, one.encode()) for one in admission.tickets):
                continue
            if request.path == wire.CALLS_PATH and request.transport is not None:
                await self._serve_calls(request.transport, program, admission)
            elif request.method == "PUT" and name.isdecimal() and request.content_length and admission.connection:
                arriving = partial(value_transfers.receive, request.content, request.content_length, self._values)
                await self._store(admission.connection, int(name), arriving)
            else:
                return None
            return web.Response()
        return None

    async def _serve_calls(self, transport: asyncio.Transport, program: tuple[str, str], admission: _Admission) -> None:
        """Holds a program's connection, in place of any earlier one. Afterwards its calls and its workers end."""
        if admission.connection is not None:
            admission.connection.close()
        connection = admission.connection = ProgramConnection(transport, self._values, self._take, self._feed)
        for pilot in self._pilots.values():
            if pilot.program == program and pilot.is_ready and pilot.connection is None:
                connection.send(wire.PilotReady(pilot.attempt.ref, pilot.lane))
        await connection.is_closed.wait()
        if admission.connection is connection:
            admission.connection = None
        for pilot in self._taken_by(connection):
            pilot.stop_reason, pilot.is_leaving = "the connection to its program has ended", True
            self._look_at(pilot, boottime())
        self._deliver(ev.WorkersOutdated(frozenset(connection.workers)))

    def _taken_by(self, connection: ProgramConnection) -> list[PilotLink]:
        return [self._pilots[ref] for ref in connection.pilots]

    def _connection_for(self, pilot: PilotLink) -> ProgramConnection | None:
        admission = self._admissions.get(pilot.program)
        return pilot.connection or (admission.connection if admission else None)

    def _take(
        self, connection: ProgramConnection, message: wire.Take | wire.Dismiss | wire.Fetch | wire.Recall
    ) -> None:
        if isinstance(message, wire.Fetch):
            arriving = partial(value_transfers.fetch, self._http(), message, self._values)
            fetch = self._spawn(self._store(connection, message.key, arriving))
            connection.fetches.add(fetch)
            fetch.add_done_callback(connection.fetches.discard)
            return
        if isinstance(message, wire.Recall):
            for running in [each for each in self._taken_by(connection) if each.call in message.calls]:
                running.stop_reason = "its call was cancelled"
            return
        pilot = self._pilots.get(message.pilot)
        if pilot is None or not pilot.is_ready or self._connection_for(pilot) is not connection:
            return
        if isinstance(message, wire.Take):
            pilot.connection, pilot.sends_output = connection, message.sends_output
            pilot.began_s = pilot.used_s = boottime()
            connection.pilots[message.pilot] = None
            connection.workers.add(pilot.worker.number)
        else:
            pilot.is_leaving = True
            self._look_at(pilot, boottime())

    async def _store(
        self, connection: ProgramConnection, key: int, arriving: Callable[[value_transfers.Began], Awaitable[Value]]
    ) -> None:
        """Waits for a value, and tells the program how that has gone."""
        try:
            value = await arriving(lambda empty: connection.send(wire.Arriving(key, empty.secret)))
        except value_transfers.Interrupted:
            connection.send(wire.NotStored(key))
        except OSError as error:
            connection.send(wire.NotStored(key, str(error)))
        else:
            connection.store(key, value)
            connection.send(wire.Stored(key, value.secret))
            self._feed(connection)

    # ------------------------------------------------------------ pilots

    def open_pilot(self, attempt: ev.LocalAttempt, worker: WorkerHandle) -> int:
        """Begins a pilot that is being sent to a worker. Returns the worker's end of its socket, to be given away."""
        if attempt.ref in self._pilots:  # Another worker has died before it read this pilot.
            self._end(self._pilots[attempt.ref])
        pilot = self._pilots[attempt.ref] = PilotLink(attempt, worker, self._readable, boottime())
        self._timer = self._timer or asyncio.get_running_loop().call_later(_LOOK_S, self._look)
        return pilot.far_descriptor

    def _readable(self, pilot: PilotLink) -> None:
        """Takes a worker's answer, and gives it the next call."""
        connection = self._connection_for(pilot)
        try:
            received = pilot.receive(self._runner, self._values)
        except BlockingIOError:
            return
        except BAD_ANSWER:
            self._end(pilot)
            return
        now = boottime()
        if received is None:
            pilot.is_ready, pilot.began_s = True, now
            if connection is not None:
                connection.send(wire.PilotReady(pilot.attempt.ref, pilot.lane))
            return
        (answer, result, value), key = received, pilot.call
        assert connection is not None
        assert key is not None
        took_s, pilot.used_s = now - pilot.used_s, now
        pilot.call, pilot.stop_reason, pilot.attempt.is_between_calls = None, "", True
        pilot.is_leaving |= bool(answer.is_last)
        self._runner.call_ended(pilot.worker)
        if value is not None:
            connection.store(key, value)
        is_in_log = bool(answer.is_last and pilot.sends_output)
        ended = wire.Ended(key, pilot.attempt.ref[0], result, took_s, is_in_log)
        # While calls are queued, nobody waits for this one alone.
        connection.send(ended, at_once=not connection.queue.counts[pilot.lane])
        self._feed(connection)

    def _feed(self, connection: ProgramConnection) -> None:
        """Starts a call in each pilot of a connection that can take one."""
        now = boottime()
        if connection.is_closed.is_set():
            return
        for pilot in self._taken_by(connection):
            self._look_at(pilot, now)
            is_free = pilot.call is None and pilot.attempt.ref in connection.pilots
            if is_free and (call := connection.queue.take(pilot.lane)):
                pilot.call, pilot.used_s, pilot.attempt.is_between_calls = call.key, now, False
                if len(call.sources) > _FEW_SOURCES:
                    self._spawn(self._send_with_long_table(pilot, call, connection))
                else:
                    self._send(pilot, call, connection)
                self._deliver(ev.CallBegan(pilot.attempt.ref))

    def _send(
        self, pilot: PilotLink, call: wire.Run, connection: ProgramConnection, table: Value | None = None
    ) -> None:
        try:
            pilot.send(call, connection.values, self._values.room_bytes, table)
        except (OSError, KeyError):  # The worker is dead, or the host is out of descriptors.
            self._end(pilot)

    async def _send_with_long_table(self, pilot: PilotLink, call: wire.Run, connection: ProgramConnection) -> None:
        """Sends a call whose small sources may add up to gigabytes. They become one value, which a thread writes."""
        table = None
        try:
            sources = source_table(call, connection.values)
            table, descriptor = self._values.new(sum(map(len, sources.values())))
            with os.fdopen(descriptor, "wb") as file:
                await asyncio.to_thread(pickle.dump, sources, file, 5)
            self._send(pilot, call, connection, table)
        except (OSError, KeyError):
            self._end(pilot)
        finally:
            if table is not None:
                self._values.free(table)

    def _look(self) -> None:
        now = boottime()
        for pilot in list(self._pilots.values()):
            self._look_at(pilot, now)
        self._timer = asyncio.get_running_loop().call_later(_LOOK_S, self._look) if self._pilots else None

    def _look_at(self, pilot: PilotLink, now: float) -> None:
        """Stops a pilot's call if that is wanted, and ends a pilot without a call if its time has come."""
        if self._core.attempts.get(pilot.attempt.ref) is not pilot.attempt:
            self._end(pilot)
        elif pilot.call is not None:
            if pilot.stop_reason:
                self._deliver(ev.LimitReached(pilot.attempt.ref, StopOrder("moved", pilot.stop_reason)))
        elif pilot.is_leaving or not self._core.takes_calls(pilot.attempt) or self._has_had_its_time(pilot, now):
            self._end(pilot)

    def _has_had_its_time(self, pilot: PilotLink, now: float) -> bool:
        if not (pilot.is_ready and self._core.connected):  # Without a leader, no other pilot could follow.
            return False
        connection = pilot.connection
        is_idle = connection is not None and not connection.queue.counts[pilot.lane] and now > pilot.used_s + IDLE_S
        return is_idle or now > pilot.began_s + LIFE_S

    def _end(self, pilot: PilotLink) -> None:
        """Closes a pilot's socket, upon which its worker reports it, and tells its program."""
        if self._pilots.get(pilot.attempt.ref) is not pilot:
            return
        del self._pilots[pilot.attempt.ref]
        pilot.close()
        if pilot.is_ready and (connection := self._connection_for(pilot)):
            connection.pilots.pop(pilot.attempt.ref, None)
            connection.send(wire.PilotGone(pilot.attempt.ref, pilot.call))
