"""Dry run of a job: where its tasks would start if it were submitted now. [pure]"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from math import inf

from depalma.master.scheduler.backfill import latest_start
from depalma.master.scheduler.dispatcher import HostOffer, parts, plan_in_steps
from depalma.master.scheduler.forecast import Forecast, Forecaster
from depalma.master.scheduler.gangs import could_start, starts
from depalma.master.scheduler.placement import candidates_of
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.never_starts import no_host_cause
from depalma.master.state.queries.placement_reasons import explain
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.dependencies import doomed
from depalma.master.state.queue.eligibility import misfit
from depalma.master.state.queue.quotas import holders_of
from depalma.master.state.queue.resource_requests import request_of
from depalma.master.state.queue.storage_holds import follow_holds
from depalma.master.state.steps import Steps, without_pauses
from depalma.master.state.task_states import BLOCKED, FINAL_CODES, QUEUED
from depalma.model import JobSpec
from depalma.model.api.cluster_views import TrialView
from depalma.model.api.quotes import NO_QUOTES, Quotes

#: Most tasks that a dry run places, as in one round of dispatch.
ROUND = 2_000
#: Turns the state of a task into that of a task which waits for it.
_OF_WAITER = bytes(QUEUED if code in FINAL_CODES else BLOCKED for code in range(256))
_TASKS_AT_ONCE = 100_000


def trial_in_steps(
    state: ClusterState,
    hosts: Mapping[str, HostOffer],
    mean_s: Mapping[int, float],
    spec: JobSpec,
    now: float,
    quotes: Quotes = NO_QUOTES,
    *,
    is_personal: bool = False,
) -> Steps[TrialView]:
    """Returns what the dispatcher would do with a job if it were submitted now, with a personal token or not.

    The job is put into the state for the planning and removed afterwards, so nobody else may use the state between the
    steps. The jobs that it depends on must exist.
    """
    if never := doomed(state, spec):
        why = f"{never}, so it would be cancelled at once"
        return TrialView(tasks=spec.count, starting={}, waiting=0, starts_by=None, lines=[], forecast=why)
    job = Job(state.next_job, spec, state.code_index_for(spec), now)
    job.request = request_of(spec, job.code_index, is_personal=is_personal)
    known = spec.user in state.shares.by_user
    job.unmet = dict.fromkeys(one for one in spec.after if not end_of(state.jobs[one.job], one.task))
    job.states = yield from first_states(state, spec)
    job.blocked = job.states.count(BLOCKED)
    follow_holds(job, state.storage_holds)
    state.jobs[job.id] = job
    try:
        state.ready.refresh(job, now)
        starting: Counter[str] = Counter()
        commands = yield from plan_in_steps(state, hosts, mean_s, now, 0, ROUND)
        for command in commands:
            for host, refs in parts(command):
                count = sum(ref[0] == job.id for ref in refs)
                if count:
                    starting[host] += count
        waiting = job.queued - sum(starting.values())
        starts_by = now if starting else _starts_by(state, hosts, job, now)
        about = Forecast(now, "") if starting else Forecaster(state, hosts, mean_s, now).start(job)
        yield
        lines = explain(state, job, None, quotes) if waiting else []
        return TrialView(
            tasks=job.total,
            starting=dict(sorted(starting.items())),
            waiting=waiting,
            starts_by=starts_by,
            lines=lines[1:],
            starts_about=about.at,
            forecast=about.why,
            no_host=no_host_cause(state, job.request),
        )
    finally:
        job.held = True  # removes it from the queue
        state.ready.refresh(job, now)
        del state.jobs[job.id]
        if not known:
            state.shares.forget(spec.user)


trial = without_pauses(trial_in_steps)


def first_states(state: ClusterState, spec: JobSpec) -> Steps[bytearray]:
    """Returns the states of a new job's tasks: blocked where a task that they wait for has not ended, else queued."""
    states, first = bytearray(spec.count), spec.first_index
    if any(one.by_name and not state.jobs[one.job].is_final for one in spec.after):
        return bytearray([BLOCKED]) * spec.count  # Which of them could start is known only once they are paired.
    for source in [state.jobs[one.job] for one in spec.after if one.each and not one.by_name]:
        common = range(max(first, source.first), min(first + spec.count, source.first + source.total))
        for start in common[::_TASKS_AT_ONCE]:
            stop = min(start + _TASKS_AT_ONCE, common.stop)
            own = slice(start - first, stop - first)
            by_source = source.states[start - source.first : stop - source.first].translate(_OF_WAITER)
            # QUEUED is zero, so an OR of all bytes leaves a task blocked if any source blocks it.
            states[own] = (int.from_bytes(states[own]) | int.from_bytes(by_source)).to_bytes(stop - start)
            yield
    return states


def _starts_by(state: ClusterState, hosts: Mapping[str, HostOffer], job: Job, now: float) -> float | None:
    """Returns when the job can start at the latest, by the time limits of running tasks, if it is the only one
    queued."""
    account = state.shares.usage(job.spec.user)
    of_quotas = max(state.quotas.room(holders_of(job), way) for way in job.request.variants)
    room = min(state.limits.room_of(job, account), of_quotas)
    if not job.ready or state.ready.jobs > 1 or room < (job.request.gang or 1):
        return None
    places = candidates_of(state, hosts)
    if not job.request.gang:
        fits = [
            (way, each) for way in job.request.variants for each in places if not misfit(way, each.host, each.slots)
        ]
        first = min((latest_start(state, way, place, now) for way, place in fits), default=inf)
    else:
        fitting = [place for place in places if not misfit(job.request, place.host, place.slots)]
        first = starts(state, job.request, fitting, now)[0] if could_start(job.request, fitting) else inf
    return None if first == inf else first
