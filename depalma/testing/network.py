"""A simulated network between named nodes: connections that deliver in order, and faults."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from random import Random

from depalma.testing.clock import Timeline


@dataclass(slots=True, kw_only=True)
class Weather:
    """The quality of the network: times in seconds, probabilities from 0 to 1. It may be changed at any time."""

    #: one-way latency
    delay_s: tuple[float, float] = (0.0002, 0.002)
    #: probability that a frame is lost on an open connection
    loss: float = 0.0
    #: probability that a frame in flight still arrives, up to a second after its connection has closed
    late: float = 0.5
    #: time until two nodes that can reach each other are connected
    connect_s: tuple[float, float] = (0.005, 0.06)
    #: a connection without data closes after this time
    timeout_s: float = 3.0


@dataclass(slots=True)
class _Node:
    on_frame: Callable[[str, bytes], None]
    on_connected: Callable[[str], None]
    on_disconnected: Callable[[str], None]


@dataclass(slots=True)
class _Link:
    """The link between two nodes. `number` counts its connections, of which only the last may be open."""

    number: int = 0
    up: bool = False
    dialling: bool = False
    #: for each direction, when the last frame arrives; later frames do not overtake it
    arrives: dict[str, float] = field(default_factory=dict)


class SimNetwork:
    """Connects all running nodes that can reach each other, and carries frames between them.

    Frames arrive in order within a connection, but not across connections. Both ends are told when a connection closes,
    unless they are down. Cuts are one-way: `block("a", "b")` loses what a sends to b.
    """

    def __init__(self, timeline: Timeline, random: Random, weather: Weather | None = None) -> None:
        self.weather = weather or Weather()
        self._timeline = timeline
        self._random = random
        self._nodes: dict[str, _Node] = {}
        self._links: dict[tuple[str, str], _Link] = {}
        self._blocked: set[tuple[str, str]] = set()
        #: the peers that a node accepts; all, if it has not called `let_in`
        self._let_in: dict[str, frozenset[str]] = {}
        self._stalled: set[str] = set()
        #: number of delivered frames
        self.delivered = 0
        #: called with (time, sender, receiver, frame) on each delivery
        self.on_delivery: Callable[[float, str, str, bytes], None] = lambda at, sender, receiver, frame: None

    def start(
        self,
        name: str,
        *,
        on_frame: Callable[[str, bytes], None],
        on_connected: Callable[[str], None],
        on_disconnected: Callable[[str], None],
    ) -> None:
        """Start a node, which then connects to the others."""
        self._nodes[name] = _Node(on_frame, on_connected, on_disconnected)
        for other in sorted(self._nodes):
            link = self._link(name, other)
            if other != name and link.up:
                # The connection is left from the node's last run; the other end learns now that it is closed.
                link.up = False
                self._nodes[other].on_disconnected(name)
            if other != name:
                self._dial(name, other)

    def stop(self, name: str, *, silently: bool = False) -> None:
        """Stop a node. Its peers see closed connections at once, or with `silently` only after the timeout."""
        del self._nodes[name]
        self._let_in.pop(name, None)
        self._stalled.discard(name)
        for other in sorted(self._nodes):
            link = self._link(name, other)
            if link.up and silently:
                number = link.number
                self._timeline.after(self.weather.timeout_s, partial(self._expire, name, other, number))
            else:
                self.close(name, other)

    def let_in(self, name: str, peers: Iterable[str]) -> None:
        """Set the peers that the node accepts; two nodes connect if both accept each other."""
        self._let_in[name] = frozenset(peers)
        for other in sorted(self._nodes):
            if other != name and not self._accept_each_other(name, other):
                self.close(name, other)
            elif other != name and name in self._nodes:
                self._dial(name, other)

    def stall(self, name: str) -> None:
        """Freeze a node: its system still accepts frames, but it makes no connections, and open ones time out."""
        self._stalled.add(name)
        for other in sorted(self._nodes):
            if other != name:
                number = self._link(name, other).number
                self._timeline.after(self.weather.timeout_s, partial(self._expire, name, other, number))

    def resume(self, name: str) -> None:
        """Let a stalled node continue."""
        self._stalled.discard(name)
        for other in sorted(self._nodes):
            if other != name:
                self._dial(name, other)

    def has(self, name: str) -> bool:
        """Whether the node runs."""
        return name in self._nodes

    def send(self, sender: str, receiver: str, frame: bytes) -> None:
        """Send a frame over the nodes' connection; it is lost if there is none."""
        link = self._link(sender, receiver)
        if not link.up or (sender, receiver) in self._blocked or self._random.random() < self.weather.loss:
            return
        now = self._timeline.clock.monotonic()
        at = max(now + self._random.uniform(*self.weather.delay_s), link.arrives.get(sender, 0.0))
        link.arrives[sender] = at
        number = link.number
        self._timeline.after(at - now, lambda: self._arrive(sender, receiver, number, frame))

    def close(self, one: str, other: str) -> None:
        """Close the connection of two nodes, which then try to connect again."""
        link = self._link(one, other)
        if not link.up:
            return
        link.up = False
        for name, peer in ((one, other), (other, one)):
            if name in self._nodes:
                self._nodes[name].on_disconnected(peer)
        self._dial(one, other)

    def block(self, sender: str, receiver: str) -> None:
        """Lose everything from `sender` to `receiver`; their connection closes after the timeout."""
        if (sender, receiver) in self._blocked:
            return
        self._blocked.add((sender, receiver))
        number = self._link(sender, receiver).number
        self._timeline.after(self.weather.timeout_s, partial(self._expire, sender, receiver, number))

    def partition(self, *sides: Iterable[str]) -> None:
        """Cut the sides off from each other; nodes of one side still reach each other."""
        groups = [set(side) for side in sides]
        for group in groups:
            for other in groups:
                if other is not group:
                    for sender in sorted(group):
                        for receiver in sorted(other):
                            self.block(sender, receiver)

    def heal(self) -> None:
        """Remove all cuts."""
        self._blocked.clear()
        names = sorted(self._nodes)
        for i, one in enumerate(names):
            for other in names[i + 1 :]:
                self._dial(one, other)

    def _link(self, one: str, other: str) -> _Link:
        """The link between two nodes, which is the same in both directions and is made at its first use."""
        link = self._links.get((one, other))
        if link is None:
            link = self._links[one, other] = self._links[other, one] = _Link()
        return link

    def _reachable(self, one: str, other: str) -> bool:
        """Whether two nodes can connect: both run and accept each other, and nothing is frozen or cut."""
        both_up = one in self._nodes and other in self._nodes
        if not both_up or one in self._stalled or other in self._stalled or not self._accept_each_other(one, other):
            return False
        return (one, other) not in self._blocked and (other, one) not in self._blocked

    def _accept_each_other(self, one: str, other: str) -> bool:
        """Whether each node has let the other in. A node that has never called `let_in` accepts all."""
        return all(there in self._let_in.get(here, (there,)) for here, there in ((one, other), (other, one)))

    def _dial(self, one: str, other: str) -> None:
        """Plan a connection between two nodes after a random delay, if they have none and can reach each other."""
        link = self._link(one, other)
        if link.up or link.dialling or not self._reachable(one, other):
            return
        link.dialling = True
        self._timeline.after(self._random.uniform(*self.weather.connect_s), lambda: self._connect(one, other))

    def _connect(self, one: str, other: str) -> None:
        """Open the planned connection and tell both nodes, unless it has become impossible meanwhile."""
        link = self._link(one, other)
        link.dialling = False
        if link.up or not self._reachable(one, other):
            return
        link.number += 1
        link.up = True
        link.arrives.clear()
        self._nodes[one].on_connected(other)
        if link.up and other in self._nodes:
            self._nodes[other].on_connected(one)

    def _expire(self, one: str, other: str, number: int) -> None:
        """Time out connection `number` of two nodes, if it is still open and they still cannot reach each other."""
        link = self._link(one, other)
        if link.up and link.number == number and not self._reachable(one, other):
            self.close(one, other)

    def _arrive(self, sender: str, receiver: str, number: int, frame: bytes) -> None:
        """Deliver a frame that was sent over connection `number`.

        If that has closed, the frame is lost or comes late.
        """
        link = self._link(sender, receiver)
        if not link.up or link.number != number:
            if self._random.random() >= self.weather.late:
                return
            self._timeline.after(self._random.random(), lambda: self._deliver(sender, receiver, frame))
            return
        if (sender, receiver) not in self._blocked:
            self._deliver(sender, receiver, frame)

    def _deliver(self, sender: str, receiver: str, frame: bytes) -> None:
        """Hand a frame to its receiver and to the `on_delivery` hook, unless the receiver has stopped meanwhile."""
        node = self._nodes.get(receiver)
        if node is None:
            return
        self.delivered += 1
        self.on_delivery(self._timeline.clock.monotonic(), sender, receiver, frame)
        node.on_frame(sender, frame)
