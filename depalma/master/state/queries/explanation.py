"""The whole answer to `why -v`: the state of a job or task, what it needs, and what changed when. [pure]

What changed is read from the events, which are replicated: it is the same after any fail-over, as far back as events
are kept.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.event_log import EventRecord
from depalma.master.state.jobs import Job
from depalma.master.state.printable_text import moment
from depalma.master.state.queries.placement_reasons import explain
from depalma.master.state.queue.resource_requests import needs_of_host
from depalma.model import AttemptRef
from depalma.model.api.quotes import NO_QUOTES, Quotes
from depalma.model.text.amounts import size_text

#: The latest changes are told.
MOST = 20
#: Of the cluster: what may let a waiting job start, or keep it from starting.
_ORDER = frozenset(("limit.changed", "quota.changed", "share.changed", "order.changed"))
_AROUND = _ORDER | {
    "host.added", "host.up", "host.lost", "host.removed", "host.changed", "host.draining", "host.undrained",
    "host.owner_returned", "host.owner_left", "code.kicked", "code.caught_up", "host.suspect", "host.recovered",
}  # fmt: skip
#: What is said elsewhere, or says nothing to users.
_SILENT = frozenset({"fence", "incarnation", "attempt", "address"})


def why(state: ClusterState, job: Job, index: int | None = None, quotes: Quotes = NO_QUOTES) -> list[str]:
    """Returns lines for humans about a job, or about one of its tasks. Errors: IndexError for an unknown task."""
    lines = explain(state, job, index, quotes)
    if not job.is_final:
        lines.append(f"needs: {needs_text(job)}")
    return [*lines, *reversed(list(changes(state, job, index, quotes)))]


def needs_text(job: Job) -> str:
    """Returns in words what a task of the job needs of a host."""
    request = job.request
    choices = [needs_of_host(each) for each in request.variants]
    parts = [" or ".join(f"({each})" for each in choices) if request.alternatives else choices[0]]
    parts += [f"group {request.group}"] * bool(request.group) + [f"host {request.on_host}"] * bool(request.on_host)
    parts += [f"label {rule}" for rule in request.labels]
    parts += [f"Python {request.python}"] * bool(request.python)
    parts += [f"version {request.code_index} of the code log"] * bool(request.code_index)
    preferred = f"; prefers {', '.join(request.prefer)}" if request.prefer else ""
    gang = f"; {request.gang} tasks at once" if request.gang else ""
    if request.one_per_host:
        gang = f"; on each of {request.gang} hosts" if request.gang > 1 else ""
    return f"{', '.join(parts)}{preferred}{gang}"


def changes(state: ClusterState, job: Job, index: int | None, quotes: Quotes) -> Iterator[str]:
    """Yields lines about the latest events of a job or task, newest first. While it waits, changes of hosts, limits and
    shares are included.
    """
    waits = not job.is_final and (job.queued > 0 if index is None else index not in job.running)
    around = _AROUND if waits else frozenset[str]()
    told, since, own = 0, job.submitted_at, job.id
    # This may scan 50,000 records on a working leader, so an irrelevant record must cost very little.
    for record in reversed(state.events.records):
        if record.at < since:
            return
        if record.job == own:
            line = f"{record.kind}{_details(quotes.of_event(record.kind, record.detail or {}))}"
        elif record.kind in around:
            where = f": {record.host}" if record.host else ""
            detail = quotes.of_event(record.kind, record.detail or {})
            line = f"{record.kind}{where}{_details(detail, zeros=record.kind in _ORDER)}"
        elif index is None or (place := _place_of(record.refs, own, index)) < 0:
            continue
        else:
            line = _of_task(record, place, quotes)
        yield f"{moment(record.at)} {line}"
        told += 1
        if told == MOST:
            return


def _place_of(refs: tuple[AttemptRef, ...], job: int, index: int) -> int:
    """Returns the position in `refs` of an attempt of this task; -1 if there is none."""
    for place, ref in enumerate(refs):
        if ref[1] == index and ref[0] == job:
            return place
    return -1


def _of_task(record: EventRecord, place: int, quotes: Quotes) -> str:
    """Returns what an event says of one of its tasks."""
    detail = quotes.of_event(record.kind, record.event(place, 0).detail)
    state = f" {detail['state']}" if "state" in detail else ""
    where = f" on {record.host}" if record.host else ""
    shared = {name: detail[name] for name in record.detail or ()}
    return f"{record.kind}{state}: attempt {record.refs[place][2]}{where}{_details(shared)}"


def _detail_text(name: str, value: object) -> str:
    """Formats one detail of an event for `why -v`, with times and sizes in readable form."""
    if name == "start_at" and isinstance(value, int | float):
        return f"start at {moment(value)}"
    if name.endswith("_bytes") and isinstance(value, int | float):
        return f"{name.removesuffix('_bytes')} {size_text(value)}"
    return f"{name} {'none' if value is None else value}"


def _details(detail: Mapping[str, object], *, zeros: bool = False) -> str:
    """Formats an event's details in parentheses. Empty values are left out, except 0 and None if `zeros` is set."""
    words = [
        _detail_text(name, value)
        for name, value in detail.items()
        if name not in _SILENT and (value or (zeros and (value is None or type(value) in (int, float))))
    ]
    return f" ({', '.join(words)})" if words else ""
