"""Jobs with a range of memory: a task that was killed for memory runs again with twice as much. [pure]

The queue knows one request for each job. So while such a task is queued, the whole job asks for the larger amount, and
goes back to the smaller one when the task is on a host. Tasks that came back are handed out first.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue.eligibility import suits, tasks_beside
from depalma.master.state.queue.quotas import Quotas, amount, holders_of
from depalma.master.state.queue.ready_jobs import ReadyJobs
from depalma.master.state.queue.resource_requests import MEMORY
from depalma.master.state.resumption import Resumption
from depalma.master.state.task_states import FINAL_CODES, QUEUED
from depalma.model.submission.job_changes import requests_of


def grow(job: Job, index: int, attempt: Attempt, hosts: Iterable[Host], quotas: Quotas) -> bool:
    """Moves a task that was killed for memory to the next step of its job's range. Returns whether it did.

    It does not at the end of the range, nor if no host or quota allows that much: the task would wait for ever, and the
    rest of its job behind it.
    """
    had_bytes = job.spec_of(attempt.alternative).memory_bytes  # the range may have been changed since
    step = next((step for step, each in enumerate(requests_of(job.spec)) if each.memory_bytes > had_bytes), None)
    if not job.spec.memory_max_bytes or step is None:
        return False
    request = job.request_at(step)
    tasks = request.gang or 1
    room = sum(tasks_beside(request, host, host.slots, 0, {}) for host in hosts if suits(request, host))
    quota_bytes = min((quotas.of(holder).get(MEMORY, inf) for holder in holders_of(job)), default=inf)
    if room < tasks or tasks * amount(request, MEMORY) > quota_bytes:
        return False
    job.ensure_resumption().memory_steps[index] = step
    return True


def follow_queued_tasks(job: Job, resumption: Resumption, ready: ReadyJobs) -> None:
    """Sets the job's request to the most memory that a queued task needs. The caller then refreshes the ready index."""
    needed = 0
    for index, step in list(resumption.memory_steps.items()):
        code = job.states[index - job.first]
        if code in FINAL_CODES:
            del resumption.memory_steps[index]
        elif code == QUEUED:
            needed = max(needed, step)
    if needed != resumption.memory_step:
        ready.withdraw(job)
        resumption.memory_step = needed
        job.request = job.request_at(needed)
