"""The event log: what happened, numbered without gaps. [pure]

One compact record a command; it is opened into one event a task only when somebody reads (`state/queries/events.py`).
The latest events are kept, up to a bound.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from msgspec import Struct
from msgspec.structs import force_setattr

from depalma.master.state.task_states import WORDS
from depalma.model import AttemptRef, EventView

#: Events that are kept at least (whole records are dropped, so it may be a few more).
KEEP_EVENTS = 50_000

#: What `words` of a requeue record say beyond the states: the agent gave the task back unstarted.
RETURNED = 100
#: …or ended it because the host was to be free of work.
MOVED = 101
_BACK = {RETURNED: "returned", MOVED: "moved"}
#: Kinds of events that follow automatically, so that nobody is named as their cause.
_CONSEQUENCES = frozenset({"job.finished", "task.cancelled", "host.drained"})

Detail = Mapping[str, str | int | float | bool | None]


class EventRecord(Struct, frozen=True, array_like=True, gc=False):
    """Events of one kind from one command: one a ref, or a single one when there are no refs."""

    first: int  #: number of the first of them
    kind: str
    at: float
    job: int = -1
    host: str = ""
    refs: tuple[AttemptRef, ...] = ()
    words: bytes = b""  #: one a ref, for kinds that tell a state (see `state/queries/events.py`)
    detail: Detail | None = None

    @property
    def count(self) -> int:
        """Returns how many events it stands for."""
        return len(self.refs) or 1

    def event(self, place: int, number: int) -> EventView:
        """Returns the event at `place` in this record, with `number` as its index."""
        if not self.refs:
            job, detail = None if self.job < 0 else self.job, dict(self.detail or {})
            return EventView(index=number, at=self.at, kind=self.kind, job=job, host=self.host, detail=detail)
        job, task, attempt = self.refs[place]
        detail = {"attempt": attempt, **(self.detail or {})}
        if self.words:
            word = self.words[place]
            detail["state"] = _BACK.get(word) or WORDS[word]
        return EventView(index=number, at=self.at, kind=self.kind, job=job, task=task, host=self.host, detail=detail)

    def only(self, places: Sequence[int]) -> EventRecord:
        """Returns a copy with only the events at `places`. Their numbers no longer follow from `first`; the caller
        keeps them.
        """
        words = bytes(self.words[place] for place in places) if self.words else b""
        refs = tuple(self.refs[place] for place in places)
        return EventRecord(self.first, self.kind, self.at, self.job, self.host, refs, words, self.detail)


def from_place[K](kept: deque[K], start: int) -> Iterator[K]:
    """Yields the items of a deque from `start` on, walking there from the nearer end.

    Followers of the log read its newest items at each commit, and must not pay for a walk through all older ones.
    """
    behind = len(kept) - start
    if behind < start:
        return reversed(list(islice(reversed(kept), max(0, behind))))
    return islice(kept, start, None)


class EventLog:
    """A ring buffer of the latest event records. Events are numbered from 1, and no number is used twice."""

    __slots__ = ("fresh", "next_index", "records")

    def __init__(self) -> None:
        self.next_index = 1
        self.records: deque[EventRecord] = deque()
        self.fresh: list[EventRecord] | None = None  #: for the webhooks, until they took them; None: there are none

    def add(
        self,
        kind: str,
        at: float,
        *,
        job: int = -1,
        host: str = "",
        refs: tuple[AttemptRef, ...] = (),
        words: bytes = b"",
        detail: Detail | None = None,
    ) -> None:
        """Appends a record, and evicts the oldest records that are beyond `KEEP_EVENTS`."""
        record = EventRecord(self.next_index, kind, at, job, host, refs, words, detail)
        records = self.records
        records.append(record)
        if self.fresh is not None:
            self.fresh.append(record)
        self.next_index += len(refs) or 1
        bound = self.next_index - KEEP_EVENTS
        while len(records) > 1 and records[1].first <= bound:
            records.popleft()

    def sign(self, first: int, user: str, *, claimed: bool) -> None:
        """Sets `by` on the events from number `first` on, except on those that follow automatically.

        An event that already names somebody keeps that name. `claimed` marks it as one that no personal token proves.
        """
        if not user:
            return
        for record in reversed(self.records):
            if record.first < first:
                return
            detail = record.detail or {}
            # An empty `by` says that nobody has asked, as when a job is cancelled because its source has failed.
            if record.kind in _CONSEQUENCES or detail.get("by") == "":
                continue
            signed = {"by": user, **detail}
            if claimed:
                signed["claimed"] = True
            force_setattr(record, "detail", signed)  # In place: `fresh` has the same record, and nobody else yet.
