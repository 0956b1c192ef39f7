"""Decides on which hosts the pilots of a job should end, so that the order of the queue decides anew. [pure]

No order is computed here: a job that still comes first gets its slots back, and its workers are still warm.
"""

from __future__ import annotations

from collections.abc import Container

from depalma.master.scheduler.fair_share import FairShare
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import room_of_gang
from depalma.master.state.queue.quotas import Amounts, Holder, add, holders_of
from depalma.master.state.queue.ready_jobs import JobClass


def hosts_to_leave(state: ClusterState, job: Job, passed: Container[int], now: float) -> tuple[set[str], Job | None]:
    """Returns the hosts on which a job's pilots are to give way, and a job that waits for one of them, if any does.

    These are the hosts on which they would not start now, and those that a queued task of another job could use.
    The jobs in `passed` do not count as waiting. `job` must have a pilot that holds a slot.
    """
    hosts = {attempt.host for attempt in job.running.values()}
    if job.held or not job.open or _is_beyond_limits(state, job):
        return hosts, None
    found, rival = {name for name in hosts if not state.hosts[name].takes_work}, None
    if state.ready.jobs == job.ready:
        return found, None
    # A job that waits for a limit which these pilots use up is waiting for them.
    without_pilots, usage = FairShare(state, now), state.shares.by_user[job.spec.user]
    for request, count in job.on_hosts():
        without_pilots.charge(request, job, usage, -count, 0.0)
    state.host_index.begin(state.hosts)
    numbers = state.host_index.numbers
    left = sum(1 << numbers[name] for name in hosts - found)
    for job_class in (each for level in state.ready.levels.values() for each in level.classes.values()):
        bits = state.host_index.of(job_class, state.hosts) & left
        if bits and (waiting := _first_waiting(state, job_class, job, passed, without_pilots)):
            slots = min(request.slots for request in job_class.request.variants)
            for name in hosts:
                if bits >> numbers[name] & 1 and state.hosts[name].slots >= slots:
                    found.add(name)
                    left, rival = left ^ 1 << numbers[name], rival or waiting
    return found, rival


def _first_waiting(
    state: ClusterState, job_class: JobClass, pilots: Job, passed: Container[int], limits: FairShare
) -> Job | None:
    """Returns a job of the class, other than `pilots`, that lacks nothing but room."""
    gang = job_class.request.gang
    if gang and room_of_gang(job_class.request, state.hosts.values())[1] < gang:
        return None
    for queue in job_class.queues.values():
        first = next((job for job in queue.jobs if job != pilots.id), None)
        if first is not None and first not in passed and limits.room(job_class, queue.usage) >= (gang or 1):
            return state.jobs[first]
    return None


def _is_beyond_limits(state: ClusterState, job: Job) -> bool:
    """Returns whether more is on hosts than a limit or quota of the job allows, as after that was lowered."""
    usage = state.shares.by_user[job.spec.user]
    if 0 < job.spec.max_running < len(job.running) or state.limits.room_of(job, usage) < 0:
        return True
    one_less: dict[Holder, Amounts] = {}
    holders, request = holders_of(job), job.request_of(next(iter(job.running.values())))
    for holder in holders:
        add(one_less, holder, state.quotas.at_most(request), -1)
    return state.quotas.room(holders, request, one_less) == 0
