"""Says in one line why a job waits, and finds the running jobs that are in its way. [pure]"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import chain, islice, takewhile
from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queries.never_starts import never_warning
from depalma.master.state.queries.obstacles import why_unusable
from depalma.master.state.queries.placement_reasons import waiting_reason
from depalma.master.state.queries.queue_position import jobs_ahead, reached_limits
from depalma.master.state.queries.views import is_cancelled_by_failure, job_reason
from depalma.master.state.queries.waits import installing_text
from depalma.master.state.queue.dependencies import waiting_for
from depalma.master.state.queue.eligibility import lasting_misfits, misfit, tasks_beside
from depalma.master.state.queue.quotas import SLOTS, amount, holders_of, in_words
from depalma.master.state.queue.resource_requests import GPUS, ResourceRequest
from depalma.master.state.steps import Steps
from depalma.model.api.quotes import NO_QUOTES, Quotes
from depalma.model.task_states import FAILURE_STATES, STATES
from depalma.model.text.amounts import counted

_MOST_IN_THE_WAY = 10
#: Jobs that the line names.
_NAMED = 3
#: So many waiting tasks of a job are searched for one that keeps coming back.
_SEARCHED = 20
#: A task keeps coming back after so many returns in a row, or after fewer that faults have caused.
_MANY_RETURNS, _MANY_SETBACKS = 5, 2


class Verdict(NamedTuple):
    """Why a job waits."""

    line: str
    in_the_way: tuple[int, ...] = ()  #: running jobs, those with the most tasks first


def verdict_of(
    state: ClusterState,
    job: Job,
    withheld: Mapping[str, str],
    missing_data: str = "",
    quotes: Quotes = NO_QUOTES,
    installed_percent: int | None = None,
) -> Steps[Verdict]:
    """Returns one line on why a job waits or how it ended, and the running jobs that are in its way.

    The leader supplies what the state lacks: `withheld` says why it does not use a host that seems to have room,
    `missing_data` says which data the tasks wait for, and `installed_percent` how far their environment is.
    """
    if job.is_final or job.cancelled:
        return Verdict(_ending(job, quotes))
    never = never_warning(state, job)
    if never:
        return Verdict(never)
    reason = waiting_reason(state, job, quotes)
    if job.suspension is not None or job.held:
        return Verdict(f"Job {job.id} is {reason}.")
    if job.waits or job.waits_for_storage or job.awaits_keys:
        return Verdict(f"Job {job.id} {reason}.")
    if missing_data:
        return Verdict(f"Job {job.id} {missing_data}.")
    if returns := repeated_returns(job, quotes):
        return Verdict(returns, (yield from _by_hosts(state, job, withheld)).in_the_way)
    if is_fetching_data(job):
        host, names = next(iter(job.running.values())).host, ", ".join(data.name for data in job.spec.data)
        return Verdict(f"Job {job.id} starts as soon as {host} has its data ({quotes.of_job(names)}).")
    if not job.queued:
        return Verdict(f"Job {job.id} is running." if job.running else f"Job {job.id} is open, and has no task to run.")
    if reason:
        if installed_percent is not None and reason == installing_text(state, job):
            reason += f" ({installed_percent}%)"
        line = f"Job {job.id} {reason}." if reason == waiting_for(job) else f"Job {job.id} waits: {reason}."
        return Verdict(line, (yield from _under_same_limits(state, job)))
    return (yield from _by_hosts(state, job, withheld))


def repeated_returns(job: Job, quotes: Quotes = NO_QUOTES) -> str:
    """Returns a sentence about a task that keeps coming back to the queue and has not started since; else `""`."""
    on_hosts = islice(reversed(job.running.items()), _SEARCHED)
    unstarted = (index - job.first for index, attempt in on_hosts if attempt.started_at is None)
    for position in chain(islice(job.queued_positions(), _SEARCHED), unstarted):
        history = job.histories.get(position)
        if history is None:
            continue
        returns = list(takewhile(lambda past: past.state in ("returned", "lost"), reversed(history.attempts)))
        if len(returns) >= _MANY_RETURNS or history.setbacks.count >= _MANY_SETBACKS:
            last = history.attempts[-1]
            cause = quotes.of_job(last.reason.strip().rpartition("\n")[2])
            ending = f"attempt {last.number} on {last.host}: {last.state}: {cause}"
            return f"Task {job.id}.{job.first + position} keeps coming back to the queue; the last was {ending}"
    return ""


def is_fetching_data(job: Job) -> bool:
    """Returns whether a job with data sets is on its hosts and has not begun. Fetching them may take minutes."""
    return bool(job.spec.data and job.running) and all(attempt.started_at is None for attempt in job.running.values())


def _ending(job: Job, quotes: Quotes) -> str:
    """Returns a sentence on how a job has ended or why it was cancelled."""
    reason = job_reason(job, quotes)
    if job.cancelled and not is_cancelled_by_failure(job) and job.state() not in FAILURE_STATES:
        return f"Job {job.id} was {reason}."
    verb = STATES[job.state()].verb
    ending = verb if verb.startswith("was ") else f"has {verb}"
    return f"Job {job.id} {ending}: {reason}" if reason else f"Job {job.id} {ending}."


def _under_same_limits(state: ClusterState, job: Job) -> Steps[tuple[int, ...]]:
    """Returns the running jobs that use up a limit or a quota which holds this one back."""
    limits = list(reached_limits(state, job))
    tasks: Counter[int] = Counter()
    for host in list(state.hosts.values()) if limits else ():
        for job_id, count in host.by_job.items():
            other = state.jobs[job_id]
            taking = count - host.awaiting_room[job_id]
            if taking and any(
                limit.holder in holders_of(other) and amount(other.request, limit.resource) for limit in limits
            ):
                tasks[job_id] += taking
        yield
    return _largest(tasks)


def _by_hosts(state: ClusterState, job: Job, withheld: Mapping[str, str]) -> Steps[Verdict]:
    """Returns the verdict on a job that only lacks a host: it waits for its turn, for what others hold, or for a usable
    host.
    """
    scarce: Counter[str] = Counter()  #: what is lacking, in words, and on how many hosts
    tasks: Counter[int] = Counter()
    room, unusable, size = 0, "", job.request.gang or 1
    for host in list(state.hosts.values()):
        fitting = [request for request in job.request.variants if not misfit(request, host, host.slots)]
        if not fitting and not unusable and any(not lasting_misfits(each, host) for each in job.request.variants):
            unusable = why_unusable(job.request, host)
        for request in fitting:
            used = host.used - state.nested.lent_slots(state.jobs, host)
            free = tasks_beside(request, host, host.slots, used, host.taken)
            if free and host.name in withheld:
                unusable = f"{host.name}: {withheld[host.name]}"
                continue
            room += free
            wanted_here = 1 if request.one_per_host else size
            if free < wanted_here and host.attempts:
                name = _scarcest(request, host, free + 1)
                words = in_words(name, wanted_here * amount(request, name))
                scarce[request.cards.described(words) if name == GPUS else words] += 1
                for (other, _, _), attempt in host.attempts.items():
                    if amount(state.jobs[other].request_of(attempt), name):
                        tasks[other] += 1
        if room >= size:
            _, ahead = jobs_ahead(state, job, job, _NAMED + 1)
            turn = f"waits for its turn behind {_jobs_text(state, job, ahead)}" if ahead else "can start now"
            return Verdict(f"Job {job.id} {turn}.")
        yield
    if tasks:
        in_the_way = _largest(tasks)
        needed = max(scarce, key=scarce.__getitem__)
        if job.spec.hosts > 1:
            needed += f" on each of {size} hosts"
        return Verdict(
            f"Job {job.id} waits for {needed}, now held by {_jobs_text(state, job, in_the_way)}.", in_the_way
        )
    return Verdict(f"Job {job.id} waits for a host: {unusable or 'there is none yet'}.")


def _scarcest(request: ResourceRequest, host: Host, tasks: int) -> str:
    """Returns the resource that keeps `tasks` tasks with the request from a host.

    GPUs and memory are named before slots, since fewer jobs hold them.
    """
    for name, needed in request.needs:
        if host.free(request, name, host.taken) < tasks * needed:
            return name
    return SLOTS


def _largest(tasks: Counter[int]) -> tuple[int, ...]:
    """Returns the ids of the few jobs with the most tasks in the way, the largest first."""
    return tuple(job for job, _ in tasks.most_common(_MOST_IN_THE_WAY))


def _jobs_text(state: ClusterState, asking: Job, ids: Sequence[int]) -> str:
    """Names the first few jobs with their users, for a sentence about the job `asking`, which may be one of them."""
    names = []
    for job_id in ids[:_NAMED]:
        user = state.jobs[job_id].spec.user if job_id in state.jobs else ""
        if job_id == asking.id:
            names.append(f"its own {counted(len(asking.running), 'running task')}")
        else:
            names.append(f"job {job_id} ({user})" if user else f"job {job_id}")
    return ", ".join(names) + (" and others" if len(ids) > _NAMED else "")
