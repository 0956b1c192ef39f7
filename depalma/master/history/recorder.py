"""Turns what happens to the state into rows of the cluster's history, at a cost that follows what changes. [pure]"""

from __future__ import annotations

from collections.abc import Generator

from depalma.master.history.database import HistoryRows
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.event_log import KEEP_EVENTS, EventRecord
from depalma.master.state.queries.obstacles import public_reason
from depalma.master.state.task_states import FAILURES, LOST

#: The events that are kept, and what their marks say.
_MARKED = {
    "cluster.restored": "the cluster was restored from a snapshot",
    "code.added": "code entry {index} was added",
    "code.caught_up": "{name} caught up with the code log",
    "code.kicked": "{name} was kicked out for being behind the code log",
    "code.lagging": "{name} fell behind the code log",
    "host.added": "{name} was added",
    "host.changed": "{name} was changed",
    "host.drained": "{name} is drained",
    "host.draining": "{name} is being drained",
    "host.joined": "{name} joined",
    "host.lost": "{name} was lost",
    "host.making_way": "tasks on {name} made way for its owner",
    "host.owner_left": "the owner of {name} left",
    "host.owner_returned": "the owner of {name} came back",
    "host.recovered": "{name} recovered",
    "host.removed": "{name} was removed",
    "host.removing": "{name} is being removed",
    "host.suspect": "{name} gets no work",
    "host.undrained": "{name} was put back to work",
    "host.up": "{name} came up",
    "master.added": "master {name} was added",
    "master.moved": "master {name} was moved",
    "master.removed": "master {name} was removed",
}
_TEXT_CHARACTERS = 300
#: Seconds that a stalled process has missed are filled in, up to so many.
_STALL_S = 3


class HistoryRecorder:
    """Collects `rows` of one state; a state from a snapshot gets a new recorder."""

    def __init__(self, state: ClusterState, rows: HistoryRows, now: float) -> None:
        self.state = state
        self.rows = rows
        self.stale = set(state.jobs)  #: jobs that have changed since they were counted
        self.queued = self.running = 0
        self._counting: list[int] = []
        self._counted: dict[int, tuple[int, int]] = {}  #: of unfinished jobs
        self._slots: dict[str, int] = {}  #: of connected hosts
        self._next_event = 0
        self._second = int(now)
        self._finished = self._failed = 0
        for name in state.hosts.keys() - self.read_events():
            self._note_host(name, state.hosts[name].shown_since)

    @property
    def is_behind(self) -> bool:
        """Whether the state's ring buffer of events may soon drop events that have not been recorded."""
        return self.state.events.next_index - self._next_event > KEEP_EVENTS // 10

    def read_events(self) -> set[str]:
        """Records the state's new events as rows, and counts the tasks that have ended or failed.

        Returns the names of the hosts that the events have changed.
        """
        hosts: dict[str, float] = {}
        first, ends = self._next_event, []
        # A master that catches up applies the ends of old tasks, which must not count for this second.
        recent = self._second - 60
        for record in reversed(self.state.events.records):
            if record.first < first:
                break
            if record.refs:
                if record.kind in ("task.finished", "task.lost") and first and record.at > recent:
                    ends.append(record.words or bytes([LOST]) * len(record.refs))  # `task.lost` names no states.
            elif record.kind in _MARKED:
                self.rows.marks.append(_mark(record))
                if record.host:
                    hosts.setdefault(record.host, record.at)
        self._next_event = self.state.events.next_index
        words = b"".join(ends)
        self._finished += len(words)
        self._failed += sum(map(words.count, FAILURES))
        for name, at in hosts.items():
            self._note_host(name, at)
        return set(hosts)

    def _note_host(self, name: str, at: float) -> None:
        """Records a host's current state as of the time `at`, and updates the slots of the hosts that are up."""
        host = self.state.hosts.get(name)
        self._slots.pop(name, None)
        if host is None:
            self.rows.hosts.append((name, at, "removed", "", 0))
            return
        self.rows.hosts.append((name, at, host.shown_state, public_reason(host)[:_TEXT_CHARACTERS], host.slots))
        if host.state == "up":
            self._slots[name] = host.slots

    def count_tasks(self) -> Generator[None]:
        """Updates `queued` and `running` by recounting only the jobs that have changed. Yields between slices."""
        self._counting += self.stale
        self.stale.clear()
        while self._counting:
            number = self._counting.pop()
            queued, running = self._counted.pop(number, (0, 0))
            job, now = self.state.jobs.get(number), (0, 0)
            if job is not None and job.finished_at is None:
                now = self._counted[number] = job.queued, len(job.running)
            self.queued += now[0] - queued
            self.running += now[1] - running
            if not len(self._counting) % 500:
                yield

    def sample(self, now: float, *, current: bool) -> None:
        """Adds a sample for each second since the last call, unless the state may be out of date (`current` is false).

        Tasks that were sent ahead to a full host count as queued.
        """
        for second in range(max(self._second, int(now) - _STALL_S), int(now)):
            if current:
                ahead = min(self.running, self._sent_ahead())
                levels = self.running - ahead, self.queued + ahead, sum(self._slots.values()), len(self._slots)
                self.rows.samples.append((1, second, 1, *levels, self._finished, self._failed))
            self._finished = self._failed = 0
        self._second = int(now)

    def _sent_ahead(self) -> int:
        """Returns about how many tasks wait on their hosts for a slot."""
        hosts, slots = self.state.hosts.values() if self.running else (), self._slots
        full = (host for host in hosts if host.used > slots.get(host.name, host.used))
        return sum(int(len(host.attempts) * (host.used - host.slots) / host.used) for host in full)


def _mark(record: EventRecord) -> tuple[float, str, str, str]:
    """Returns the row of `marks` for an event. Everybody may see marks, so only a few harmless details are copied."""
    detail = record.detail or {}
    name = record.host or str(detail.get("master", ""))
    text = _MARKED[record.kind].format(name=name, index=detail.get("code_index"))
    if by := detail.get("by"):
        text += f" by {by}"
    if record.kind.startswith("host.") and (why := detail.get("reason") or detail.get("fields")):
        text += f": {why}"
    return record.at, record.kind, name, text[:_TEXT_CHARACTERS]
