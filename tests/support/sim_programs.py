"""A program with calls that skip the log, on virtual time: the client's real plan and the hosts' real queues.

Connections, workers and the log are models. They know what really runs, and so notice a call that runs twice at once.
A value is the sum of its call's key and of its sources, so every result can be checked.
"""

from __future__ import annotations

import heapq
import itertools
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from depalma.agent.programs.call_queue import CallQueue
from depalma.client.direct.plan import Plan
from depalma.client.direct.records import Call, Ending, Lane, Link, Value
from depalma.model import AttemptRef, JobSpec, Payload
from depalma.model.protocols import direct_calls as wire
from depalma.model.protocols.blobs import Introduction
from depalma.model.protocols.results import TaskResult

LEASE_S, ADMITTED_S, LARGE_BYTES = 2.0, 12.0, 1_000_000


@dataclass(eq=False)
class SimPilot:
    ref: AttemptRef
    lane: Lane
    host: SimHost
    used_s: float
    connection: SimConnection | None = None
    call: int | None = None
    is_leaving: bool = False


@dataclass(eq=False)
class SimHost:
    name: str
    slots: int
    is_up: bool = True
    pilots: list[SimPilot] = field(default_factory=list)
    connection: SimConnection | None = None


class SimConnection:
    """The host's end of a link."""

    def __init__(self, host: SimHost, link: Link) -> None:
        self.host, self.link = host, link
        self.values: dict[int, int] = {}
        self.queue = CallQueue(self.values)
        self.is_cut = self.is_closed = False
        self.last_s = {"to host": 0.0, "to program": 0.0}


class World:
    """The `Outside` of a plan, and all that lies behind it."""

    def __init__(self, seed: int, plan: type[Plan] = Plan) -> None:
        self.random = random.Random(seed)
        self.now = self._asleep_until_s = 0.0
        self.plan = plan(self)
        self.hosts = [SimHost(f"h{n}", self.random.randint(1, 3)) for n in range(self.random.randint(1, 4))]
        self.plan.slots = sum(host.slots for host in self.hosts)
        self.lanes = [Lane((f"p.{n}", ()), JobSpec(kind="function", lost_retries=-1), n) for n in range(2)]
        self.reach_each_other = self.random.random() < 0.8
        self.calls: dict[int, tuple[float, bool, str]] = {}  #: duration, whether its value is large, and how it ends
        self.endings: dict[int, Ending] = {}
        self.read: dict[int, Any] = {}
        self.starts: Counter[int] = Counter()
        self.connections: dict[Link, SimConnection] = {}
        self._running: dict[int, SimPilot] = {}
        self._queued: list[tuple[AttemptRef, Lane]] = []
        self._moved: set[AttemptRef] = set()
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._backlog: list[Callable[[], object]] = []
        self._numbers = itertools.count()
        self._tick()

    # ------------------------------------------------------------ time

    def after(self, delay_s: float, work: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now + delay_s, next(self._numbers), work))

    def run(self, until_s: float, is_done: Callable[[], bool] = lambda: False) -> None:
        while self.now < until_s and not is_done():
            self.now, _, work = heapq.heappop(self._events)
            work()

    def in_program(self, work: Callable[[], object]) -> None:
        """Does something in the client's thread, when that is awake."""
        self._backlog.append(work)
        if self.now < self._asleep_until_s:
            return
        self.plan.now = self.now
        while self._backlog:
            self._backlog.pop(0)()
        self.plan.advance()
        while self.plan.changed:
            link = self.plan.changed.popitem()[0]
            messages, link.unsent, link.freed = [*link.unsent, wire.Free(link.freed)], [], []
            for message in [] if link.is_lost else wire.take_messages(wire.frame(messages), wire.to_host):
                self._carry(self.connections[link], "to host", partial(self._in_host, self.connections[link], message))

    def _carry(self, connection: SimConnection, way: str, work: Callable[[], object]) -> None:
        """Delivers in order, unless the connection is cut by then."""
        connection.last_s[way] = max(connection.last_s[way], self.now + self.random.expovariate(300)) + 1e-9
        self.after(connection.last_s[way] - self.now, lambda: connection.is_cut or work())

    def _tick(self) -> None:
        self.after(0.1, self._tick)
        self._dispatch()
        for host in self.hosts:
            for pilot in list(host.pilots) if host.is_up else ():
                waits = pilot.connection is None or pilot.connection.queue.counts[pilot.lane.name]
                if pilot.call is None and self.now > pilot.used_s + (10 if waits else 0.25):
                    self._end(pilot, "succeeded")
            if host.is_up and round(self.now * 10) % 10 == 0:
                self._say(host.connection, wire.Returned([]))
        if self.now >= self._asleep_until_s:
            self.in_program(self._poll)

    def _poll(self) -> None:
        links = [link for link in self.connections if not link.is_lost]
        self.plan.tick(links)
        for ref in self._moved.intersection(self.plan.doubted()):
            self.plan.pilot_moved(ref)
        for host in self.hosts:
            if host.is_up and host.pilots and all(link.host.name != host.name for link in links):
                self._close(host.connection)
                link = Link(Introduction(host.name, host.name), self.now)
                connection = host.connection = self.connections[link] = SimConnection(host, link)
                for pilot in host.pilots:
                    if pilot.connection is None:
                        self._say(connection, wire.PilotReady(pilot.ref, pilot.lane.name))

    # ------------------------------------------------------------ the plan's `Outside`

    def settle(self, future: int, lane: Lane, ending: Ending) -> None:
        assert future not in self.endings
        self.endings[future] = ending

    def tell(self, reader: Call, place: Any, secret: str) -> None:
        if not isinstance(place, Link):
            self.read[reader.key] = int(place) if isinstance(place, bytes) else place
        elif (connection := self.connections[place]).is_cut or connection.is_closed:
            self.after(1, partial(self.in_program, partial(self.plan.lose, place)))
            self.after(1, partial(self.in_program, partial(self.plan.locate, reader, reader)))
        else:
            self.read[reader.key] = connection.values[reader.key]

    def add_pilots(self, lane: Lane, count: int) -> None:
        self._queued += [((1, next(self._numbers), 1), lane) for _ in range(count)]
        self.after(0.005, self._dispatch)

    def carry(self, value: Value, source: Link | None, secret: str, target: Link) -> None:
        def move() -> None:
            failed = [self.connections[link] for link in (source, target) if link is not None]
            failed = [each for each in failed if each.is_cut or each.is_closed]
            if failed:
                self.in_program(partial(self.plan.lose, failed[0].link))
                self.in_program(partial(self.plan.receive, target, wire.NotStored(value.key)))
            else:
                number = int(value.data or 0) if source is None else self.connections[source].values[value.key]
                self._arrive(self.connections[target], value.key, number)

        self.after(self.random.expovariate(20), move)

    def keep(self, call: Call, source: Link, secret: str) -> None:
        def read() -> None:
            number = self.connections[source].values.get(call.key)
            self.in_program(partial(self.plan.kept, call, None if number is None else b"%d" % number))

        self.after(self.random.expovariate(20), read)

    def close(self, link: Link) -> None:
        self._carry(self.connections[link], "to host", partial(self._close, self.connections[link]))

    def note_idle(self, lane: Lane) -> None:
        pass

    # ------------------------------------------------------------ the log

    def _dispatch(self) -> None:
        for host in self.random.sample(self.hosts, len(self.hosts)):
            while host.is_up and self._queued and len(host.pilots) < host.slots:
                pilot = SimPilot(*self._queued.pop(0), host, self.now)
                host.pilots.append(pilot)
                self._say(host.connection, wire.PilotReady(pilot.ref, pilot.lane.name))

    def _commit(self, pilot: SimPilot, state: str) -> None:
        job, task, attempt = pilot.ref
        if state == "moved":
            self._moved.add(pilot.ref)
            self._queued.append(((job, task, attempt + 1), pilot.lane))
        else:
            result = TaskResult(task, state, host=pilot.host.name, attempt=attempt, exit_code=int(state == "failed"))
            self.in_program(partial(self.plan.pilot_ended, pilot.lane, job, result))
        self._dispatch()

    # ------------------------------------------------------------ hosts

    def _say(self, connection: SimConnection | None, message: wire.FromHost) -> None:
        def hear() -> None:
            assert connection is not None
            if not connection.link.is_lost:
                connection.link.heard_s = self.now
                self.plan.receive(connection.link, message)

        if connection is not None and not connection.is_closed:
            self._carry(connection, "to program", partial(self.in_program, hear))

    def _in_host(self, connection: SimConnection, message: wire.ToHost) -> None:
        if connection.is_closed:
            return
        own = {pilot.ref: pilot for pilot in connection.host.pilots if pilot.connection in (None, connection)}
        match message:
            case wire.Take() if pilot := own.get(message.pilot):
                pilot.connection, pilot.used_s = connection, self.now
            case wire.Dismiss() if pilot := own.get(message.pilot):
                self.give_way(pilot)
            case wire.Run():
                assert message.key not in connection.queue
                connection.queue.add(message)
            case wire.Store():
                connection.values[message.key] = int(message.data)
                connection.queue.arrived(message.key)
            case wire.Free():
                for key in message.keys:
                    del connection.values[key]
            case wire.Fetch():
                if self.reach_each_other:
                    self._say(connection, wire.Arriving(message.key, "secret"))
                self.after(self.random.expovariate(20), partial(self._fetch, connection, message))
            case wire.Recall():
                keys = [connection.queue.remove(key).key for key in message.calls if key in connection.queue]
                self._say(connection, wire.Returned(keys))
                for pilot in own.values():
                    if message.stops and pilot.call in message.calls:
                        self.stop(pilot)
        self._feed(connection)

    def _fetch(self, connection: SimConnection, order: wire.Fetch) -> None:
        holder = next(host.connection for host in self.hosts if host.name == order.url)
        if self.reach_each_other and holder is not None and not holder.is_cut and order.key in holder.values:
            self._arrive(connection, order.key, holder.values[order.key])
        else:
            self._say(connection, wire.NotStored(order.key))

    def _arrive(self, connection: SimConnection, key: int, number: int) -> None:
        if not connection.is_closed:
            connection.values[key] = number
            connection.queue.arrived(key)
            self._say(connection, wire.Stored(key, "secret"))
            self._feed(connection)

    def _feed(self, connection: SimConnection) -> None:
        for pilot in connection.host.pilots:
            is_free = pilot.connection is connection and pilot.call is None
            if is_free and (call := connection.queue.take(pilot.lane.name)):
                assert call.key not in self._running, f"call {call.key} runs twice at once"
                self._running[call.key], pilot.call = pilot, call.key
                self.starts[call.key] += 1
                number = call.key + sum(connection.values[key] for key in (*call.sources, *call.attachments))
                self.after(self.calls[call.key][0], partial(self._call_ended, pilot, call.key, number))

    def _call_ended(self, pilot: SimPilot, key: int, number: int) -> None:
        if pilot not in pilot.host.pilots or pilot.connection is None or not pilot.host.is_up:
            return
        took_s, is_large, ending = self.calls[key]
        if ending == "crashes":
            self._end(pilot, "failed")
            return
        connection, pilot.call, pilot.used_s = pilot.connection, None, self.now
        del self._running[key]
        payload = Payload(digest="secret", size_bytes=LARGE_BYTES) if is_large else Payload(b"%d" % number, "", 9)
        if ending == "succeeded" and not connection.is_closed:
            connection.values[key] = number
            connection.queue.arrived(key)
        result = TaskResult(pilot.ref[1], ending, result=payload, attempt=pilot.ref[2])
        self._say(connection, wire.Ended(key, 1, result, took_s))
        if pilot.is_leaving:
            self._end(pilot, "succeeded")
        self._feed(connection)

    def _end(self, pilot: SimPilot, state: str) -> None:
        """Ends a pilot. One that is told to stop goes on for a moment, and its host has let it go by then."""
        if pilot in pilot.host.pilots:
            pilot.host.pilots.remove(pilot)
            self._say(pilot.connection or pilot.host.connection, wire.PilotGone(pilot.ref, pilot.call))
            grace_s = self.random.uniform(0, 1) if state == "moved" else 0.0
            self.after(grace_s, lambda: pilot.call is None or self._running.pop(pilot.call))
            self.after(grace_s + self.random.expovariate(200), partial(self._commit, pilot, state))

    def _close(self, connection: SimConnection | None) -> None:
        if connection is not None and not connection.is_closed:
            connection.is_closed = True
            connection.values.clear()
            self._carry(connection, "to program", partial(self.in_program, partial(self.plan.lose, connection.link)))
            for pilot in [pilot for pilot in connection.host.pilots if pilot.connection is connection]:
                if connection.host.is_up:
                    self._end(pilot, "succeeded" if pilot.call is None else "moved")

    # ------------------------------------------------------------ faults

    def give_way(self, pilot: SimPilot) -> None:
        pilot.is_leaving = True
        if pilot.call is None:
            self._end(pilot, "succeeded")

    def stop(self, pilot: SimPilot) -> None:
        self._end(pilot, "moved")

    def fault(self) -> None:
        """Does one thing that a cluster has to expect."""
        host, kind = self.random.choice(self.hosts), self.random.randrange(6)
        if not host.is_up:
            return
        if kind < 2 and host.pilots:
            (self.give_way, self.stop)[kind](self.random.choice(host.pilots))
        elif kind == 2:
            self._close(host.connection)
        elif kind in (3, 4) and host.connection is not None:
            host.connection.is_cut = True
            self.after(ADMITTED_S, partial(self._close, host.connection))
        if kind == 4:  # The host goes on until its lease is over, and the log moves its pilots later.
            host.is_up = False
            self.after(LEASE_S, partial(self._restart, host))
        elif kind == 5:
            self._asleep_until_s = max(self._asleep_until_s, self.now + self.random.uniform(0, 20))

    def _restart(self, host: SimHost) -> None:
        self._close(host.connection)
        for pilot in list(host.pilots):
            self.stop(pilot)
        host.is_up = True
