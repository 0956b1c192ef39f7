"""Dry run of a job: where its tasks would start if it were submitted now. [pure]"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from math import inf

from depalma.dispatcher import HostOffer, parts, plan
from depalma.model import JobSpec
from depalma.model.policy_views import TrialView
from depalma.scheduler.backfill import latest_start
from depalma.scheduler.forecast import Forecast, Forecaster
from depalma.scheduler.gangs import could_start, starts
from depalma.scheduler.placement import candidates_of
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job
from depalma.state.queries.placement_reasons import explain
from depalma.state.queue.dependencies import doomed
from depalma.state.queue.eligibility import misfit
from depalma.state.queue.quotas import holders_of

#: Most tasks that a dry run places, as in one round of dispatch.
ROUND = 2_000


def trial(
    state: ClusterState, hosts: Mapping[str, HostOffer], mean_s: Mapping[int, float], spec: JobSpec, now: float
) -> TrialView:
    """Returns what the dispatcher would do with the job, and leaves the state as it was. Its dependencies must
    exist."""
    if never := doomed(state, spec):
        why = f"{never}, so it would be cancelled at once"
        return TrialView(tasks=spec.count, starting={}, waiting=0, starts_by=None, lines=[], forecast=why)
    job = Job(state.next_job, spec, state.code_index_for(spec), now)
    known = spec.user in state.shares.by_user
    _wait(state, job)
    state.jobs[job.id] = job
    try:
        state.ready.refresh(job, now)
        starting: Counter[str] = Counter()
        for command in plan(state, hosts, mean_s, now, 0, ROUND):
            for host, refs in parts(command):
                count = sum(ref[0] == job.id for ref in refs)
                if count:
                    starting[host] += count
        waiting = job.queued - sum(starting.values())
        starts_by = now if starting else _starts_by(state, hosts, job, now)
        about = Forecast(now, "") if starting else Forecaster(state, hosts, mean_s, now).start(job)
        lines = explain(state, job, None) if waiting else []
        return TrialView(
            tasks=job.total,
            starting=dict(sorted(starting.items())),
            waiting=waiting,
            starts_by=starts_by,
            lines=lines[1:],
            starts_about=about.at,
            forecast=about.why,
        )
    finally:
        job.held = True  # removes it from the queue
        state.ready.refresh(job, now)
        del state.jobs[job.id]
        if not known:
            state.shares.forget(spec.user)


def _wait(state: ClusterState, job: Job) -> None:
    """Makes the job wait for those of its dependencies that have not ended."""
    job.unmet = tuple(one for one in job.spec.after if not state.jobs[one.job].is_final)
    sources = [state.jobs[one.job] for one in job.unmet if one.each]
    if not sources or not job.total:
        return
    job.block(1)
    for position in range(job.total):
        index = job.first + position
        if all(not source.has(index) or source.outcome(index) is not None for source in sources):
            job.unblock(position)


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
