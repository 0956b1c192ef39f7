"""Brings a program's values to the hosts that need them, and frees them when nobody does. [pure]"""

from __future__ import annotations

from collections import Counter

from depalma.client.direct.records import Link, Outside, Value
from depalma.model.protocols import direct_calls as wire

#: A holder sends a value to only so many hosts at a time. Each of these then sends it on, so no link is a bottleneck.
_SENDS_AT_ONCE = 2


def is_small(value: Value) -> bool:
    """Returns whether the program has a value, and can send it in a message."""
    return value.data is not None and value.size_bytes <= wire.INLINE_BYTES


class Copies:
    """`changed` collects the links that have something to send."""

    def __init__(self, outside: Outside, changed: dict[Link, None]) -> None:
        self._outside = outside
        self._changed = changed

    def send(self, link: Link, message: wire.ToHost) -> None:
        """Queues a message. What was freed before it goes first, since it may bring that value again."""
        if not link.is_lost:
            if link.freed:
                link.unsent.append(wire.Free(link.freed))
                link.freed = []
            link.unsent.append(message)
            self._changed[link] = None

    def bring(self, value: Value, link: Link) -> None:
        """Has a value that exists go to a host, unless it is there or on its way."""
        if link in value.copies or link in value.arriving or link.is_lost:
            return
        if is_small(value):
            self.send(link, wire.Store(value.key, bytes(value.data or b"")))
            self.add(value, link, "")
        else:
            link.values[value.key] = value
            value.asked_for[link] = None
            self.spread(value)

    def add(self, value: Value, link: Link, secret: str) -> None:
        """Notes that a host has a value."""
        link.values[value.key] = value
        value.copies[link] = secret
        value.arriving.pop(link, None)
        value.asked_for.pop(link, None)

    def spread(self, value: Value) -> None:
        """Begins transfers to the hosts that wait for a value, as far as its holders are free."""
        if not value.asked_for:
            return
        busy = Counter(value.arriving.values())
        holders = [*value.copies, *([None] if value.data is not None else [])]
        for source in holders * _SENDS_AT_ONCE:
            if value.asked_for and busy[source] < _SENDS_AT_ONCE:
                busy[source] += 1
                target = next(iter(value.asked_for))
                del value.asked_for[target]
                self._transfer(value, source, target)

    def _transfer(self, value: Value, source: Link | None, target: Link) -> None:
        if source in target.unreachable and value.data is not None:
            source = None
        value.arriving[target] = source
        secret = "" if source is None else value.copies[source]
        if source is None or source in target.unreachable:
            self._outside.carry(value, source, secret, target)
        else:
            self.send(target, wire.Fetch(value.key, source.host.url, source.host.certificate, secret))

    def not_fetched(self, value: Value, target: Link) -> None:
        """Tries again after a transfer has failed. Between these two hosts, values go through the program from now."""
        if (source := value.arriving.pop(target, None)) is not None:
            target.unreachable.add(source)
        if value.exists and value.users:
            self.bring(value, target)
        else:
            self.forget(value, target)

    def forget(self, value: Value, link: Link) -> None:
        """Notes that a host neither has a value nor will get it."""
        link.values.pop(value.key, None)
        for places in (value.copies, value.arriving, value.asked_for):
            places.pop(link, None)
        self.spread(value)
        self.tidy(value)

    def tidy(self, value: Value) -> None:
        """Frees a value on its hosts if no call needs it, and the program has dropped it or has a small one itself."""
        if value.users or value.arriving or value.is_being_kept or (value.is_wanted and not is_small(value)):
            return
        for link in (*value.copies, *value.asked_for):
            link.values.pop(value.key, None)
        for link in value.copies:
            link.freed.append(value.key)
            if value.size_bytes > wire.INLINE_BYTES:  # A small one waits for the next message, or the next tick.
                self._changed[link] = None
        value.copies.clear()
        value.asked_for.clear()
