"""Hands the events of each log command to the webhooks that want them. [pure]"""

from __future__ import annotations

from collections.abc import Sequence

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.event_log import EventRecord
from depalma.master.state.mail import collect_mail
from depalma.master.state.outbox import Routes
from depalma.master.state.steps import Steps
from depalma.model.submission.mail import MAIL_WEBHOOK


def collect(state: ClusterState) -> Steps[None]:
    """Puts the events of the log command that was just applied into the outboxes of the webhooks that want them."""
    fresh = state.events.fresh
    if not fresh:
        return
    state.events.fresh = []
    fresh.reverse()
    while fresh:
        yield
        record = fresh.pop()  # one by one, so that millions of events are not freed in one step
        if MAIL_WEBHOOK in state.webhooks.by_name:
            collect_mail(state, record)
        routes = state.webhooks.routes(record.kind)
        for name in routes.unfiltered:
            _put(state, name, record)
        if not routes.filtered:
            continue
        if any(job != record.refs[0][0] for job, _, _ in record.refs):
            _put_some(state, routes, record)
        else:
            for name in _wanting(state, routes, record.refs[0][0] if record.refs else record.job):
                _put(state, name, record)


def _put_some(state: ClusterState, routes: Routes, record: EventRecord) -> None:
    """Splits a record with tasks of several jobs, so that each filtered webhook gets only the events that it wants."""
    wanting: dict[int, Sequence[str]] = {}
    places: dict[str, list[int]] = {}
    for place, (job, _, _) in enumerate(record.refs):
        names = wanting.get(job)
        if names is None:
            names = wanting[job] = _wanting(state, routes, job)
        for name in names:
            places.setdefault(name, []).append(place)
    for name, chosen in places.items():
        if len(chosen) == len(record.refs):
            _put(state, name, record)
        else:
            _put(state, name, record.only(chosen), tuple(record.first + place for place in chosen))


def _wanting(state: ClusterState, routes: Routes, job_id: int) -> Sequence[str]:
    """Returns the names of the filtered webhooks among `routes` that want the events of a job."""
    job = state.jobs.get(job_id)
    if job is None:
        return ()
    found = routes.candidates(job)
    if not found:
        return ()
    by_name = state.webhooks.by_name
    return [name for name in found if by_name[name].wants(job)]


def _put(state: ClusterState, name: str, record: EventRecord, numbers: tuple[int, ...] = ()) -> None:
    """Adds events to a webhook's outbox, and marks the webhook as changed, so that the leader delivers them."""
    state.webhooks.put(name, record, numbers)
    state.changes.webhooks.add(name)
