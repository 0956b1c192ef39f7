"""Brings a program's values to the hosts that need them, and frees them when nobody does. [pure]"""

from __future__ import annotations

from depalma.client.direct.records import Link, Outside, Value
from depalma.model.protocols import direct_calls as wire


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
        value.asked_for.pop(link, None)

    def end_transfer(self, value: Value, target: Link) -> Link | None:
        """Returns the sender of a transfer that has ended. The target may have computed the value in the meantime."""
        value.begun.pop(target, None)
        return value.arriving.pop(target, None)

    def spread(self, value: Value) -> None:
        """Begins transfers to the hosts that wait for a value.

        Each holder sends to one host at a time, which passes the value on while it arrives. So no link is shared.
        """
        if not value.asked_for:
            return
        busy = set(value.arriving.values())
        for source in [*(value.copies | value.begun), *([None] if value.data is not None else [])]:
            # This program carries only whole values.
            targets = (one for one in value.asked_for if not (source in value.begun and source in one.unreachable))
            if source not in busy and (target := next(targets, None)):
                del value.asked_for[target]
                self._transfer(value, source, target)

    def _transfer(self, value: Value, source: Link | None, target: Link) -> None:
        if source in target.unreachable and value.data is not None:
            source = None
        value.arriving[target] = source
        secret = "" if source is None else value.copies.get(source) or value.begun[source]
        if source is None or source in target.unreachable:
            self._outside.carry(value, source, secret, target)
        else:
            self.send(target, wire.Fetch(value.key, source.host.url, source.host.certificate, secret))

    def not_fetched(self, value: Value, target: Link) -> None:
        """Tries again after a transfer has failed, and through this program if the sender still has the value."""
        source = self.end_transfer(value, target)
        if source is not None and (source in value.copies or source in value.begun):
            target.unreachable.add(source)
        if target in value.copies:
            self.spread(value)
            self.tidy(value)
        elif value.exists and value.users:
            self.bring(value, target)
        else:
            self.forget(value, target)

    def forget(self, value: Value, link: Link) -> None:
        """Notes that a host neither has a value nor will get it."""
        link.values.pop(value.key, None)
        for places in (value.copies, value.arriving, value.begun, value.asked_for):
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
