"""Reading the events: their kinds, and the way from compact records to one `EventView` a task. [pure]"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Final

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.event_log import EventRecord, from_place
from depalma.model import EventView

KINDS: Final = (
    "backup.failed",
    "cluster.restored",
    "code.acknowledged", "code.added", "code.caught_up", "code.kicked", "code.lagging",
    "data.added", "data.changed", "data.removed",
    "group.changed",
    "host.added", "host.changed", "host.drained", "host.draining", "host.invited", "host.joined", "host.lost",
    "host.making_way", "host.owner_left", "host.owner_returned", "host.recovered", "host.removed", "host.removing",
    "host.revoked", "host.suspect", "host.undrained", "host.up",
    "job.cancelled", "job.checkpoint_found", "job.expired", "job.finished", "job.held", "job.released", "job.removed",
    "job.resumed", "job.retried", "job.set", "job.submitted", "job.suspended",
    "limit.changed",
    "master.added", "master.moved", "master.removed",
    "order.changed",
    "quota.changed",
    "schedule.added", "schedule.removed", "schedule.skipped", "schedule.ticked", "share.changed",
    "task.assigned", "task.cancelled", "task.finished", "task.lost", "task.requeued", "task.started", "task.visited",
    "webhook.added", "webhook.changed", "webhook.failing", "webhook.recovered", "webhook.removed", "webhook.replayed",
    "webhook.tested",
)  # fmt: skip


def events_after(state: ClusterState, index: int, limit: int = 1000) -> list[EventView]:
    """Returns up to `limit` kept events with a number above `index`, in order."""
    records = state.events.records
    start = max(0, bisect_right(records, index + 1, key=lambda record: record.first) - 1)
    events = (event for record in from_place(records, start) for event in _open(record, index))
    return list(islice(events, max(0, limit)))


def oldest_kept(state: ClusterState) -> int:
    """Returns the number of the oldest event that is kept; the number of the next one when there is none."""
    records = state.events.records
    return records[0].first if records else state.events.next_index


def newest(state: ClusterState) -> int:
    """Returns the number of the latest event, 0 before the first."""
    return state.events.next_index - 1


def _open(record: EventRecord, after: int) -> Iterator[EventView]:
    """Yields the events of a record with a number above `after`."""
    for place in range(max(0, after + 1 - record.first), record.count):
        yield record.event(place, record.first + place)
