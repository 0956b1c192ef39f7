"""The calls of one program that wait on this host: for their values, and then for a pilot. [pure]"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Container

from depalma.model.protocols.direct_calls import LaneName, Run


class CallQueue:
    """`values` has the keys of the values that are here."""

    def __init__(self, values: Container[int]) -> None:
        self._values = values
        self._calls: dict[int, Run] = {}
        self._missing: dict[int, set[int]] = {}  #: by call
        self._waiting: dict[int, dict[int, None]] = {}  #: the calls that lack each value
        self._ready: defaultdict[LaneName, OrderedDict[int, Run]] = defaultdict(OrderedDict)
        self.counts: Counter[LaneName] = Counter()
        self.size_bytes = 0

    def __contains__(self, key: int) -> bool:
        return key in self._calls

    def add(self, call: Run) -> None:
        """Queues a call that is not in the queue."""
        self._calls[call.key] = call
        self.counts[call.lane] += 1
        self.size_bytes += len(call.data)
        if missing := {key for key in (*call.sources, *call.attachments) if key not in self._values}:
            self._missing[call.key] = missing
            for key in missing:
                self._waiting.setdefault(key, {})[call.key] = None
        else:
            self._ready[call.lane][call.key] = call

    def arrived(self, value: int) -> None:
        """Notes that a value is here now."""
        for key in self._waiting.pop(value, ()):
            self._missing[key].remove(value)
            if not self._missing[key]:
                del self._missing[key]
                self._ready[self._calls[key].lane][key] = self._calls[key]

    def remove(self, key: int) -> Run:
        """Takes a call out of the queue."""
        call = self._calls.pop(key)
        self.counts[call.lane] -= 1
        self.size_bytes -= len(call.data)
        self._ready[call.lane].pop(key, None)
        for value in self._missing.pop(key, ()):
            del self._waiting[value][key]
            if not self._waiting[value]:
                del self._waiting[value]
        return call

    def take(self, lane: LaneName) -> Run | None:
        """Removes and returns the call of a lane that has been ready for longest."""
        ready = self._ready[lane]
        return self.remove(next(iter(ready))) if ready else None
