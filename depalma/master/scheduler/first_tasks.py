"""Places the first tasks of a submission before it is applied, so that one log entry holds both. [pure]

The same is done for the next task of a chain, in the entry with the result that it waits for.

Only where no question of order arises: the queue is empty, and no task lends its slot. The result is then what
`dispatcher.plan` would decide one commit later. Everything else is left to that.
"""

from __future__ import annotations

from collections.abc import Mapping
from heapq import heappop, heapreplace
from itertools import islice

from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.data_locality import LEAST_BYTES, data_of, hosts_with_workers
from depalma.master.scheduler.kept_workers import idle_workers
from depalma.master.scheduler.near_results import large_results
from depalma.master.scheduler.placement import HostPool, choice
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddTasks, AssignTasks, FinishTasks, SubmitJob
from depalma.master.state.jobs import Job
from depalma.master.state.queue.ready_jobs import JobClass
from depalma.master.state.queue.resource_requests import ResourceRequest, request_of
from depalma.model import JobSpec, Report
from depalma.model.data.each_file import lacks_tasks
from depalma.model.software.environments import environment_key
from depalma.model.submission.sources import SourceGroup

#: Planning more tasks would delay the answer to the submission more than it gains.
MOST_TASKS = 64


class FirstTasks:
    """Plans the assignments that share a log entry with a submission or a result. Each leader has one."""

    def __init__(self) -> None:
        self._job_class: JobClass | None = None  #: of the last request; caches which hosts fit

    def plan(
        self,
        state: ClusterState,
        hosts: Mapping[str, HostOffer],
        command: SubmitJob | AddTasks,
        term: int,
        authenticated: bool = False,
    ) -> list[AssignTasks]:
        """Returns the assignments for the tasks of a log command, assuming that it is applied next. Changes nothing.

        A spec must be valid. If the command is refused, or repeats an earlier request, the tasks do not exist and the
        state refuses their assignment, as it does beyond a limit or a quota.
        `authenticated`: a personal token has sent it.
        """
        if state.ready or state.nested.waiting(state.jobs, state.hosts):
            return []
        if isinstance(command, SubmitJob):
            spec = command.spec
            if spec.hold or spec.after or spec.sources or spec.start_at > command.at or lacks_tasks(spec):
                return []
            job_id, first, count, running = state.next_job, spec.first_index, spec.count, 0
            environment = environment_key(spec, authenticated=authenticated)
            request = request_of(spec, state.code_index_for(spec), environment, is_personal=authenticated)
        else:
            job = state.jobs.get(command.job)
            if job is None or command.sources or job.queued or job.held or job.suspension or job.waits:
                return []
            if hosts_with_workers(job):
                return []
            spec, request = job.spec, job.request
            job_id, first, count, running = job.id, job.first + job.total, command.count, len(job.running)
        if not _is_plain(spec):
            return []
        count = min(count, MOST_TASKS)
        if spec.max_running:
            count = min(count, spec.max_running - running)
        if spec.limits or state.limits.are_set or state.quotas:
            # Limits and quotas are not counted here. The state refuses this one task if they leave no room for it.
            count = min(count, 1)
        pool = HostPool(state, hosts, {}, ahead=False)
        self._place(pool, request, job_id, range(first, first + count), command.at)
        return pool.commands(command.at, term)

    def plan_next(
        self, state: ClusterState, hosts: Mapping[str, HostOffer], command: FinishTasks, term: int
    ) -> list[AssignTasks]:
        """Returns the assignment of the next task of a chain, to be committed with the report that releases it.

        This saves a commit per link. It applies only if one success releases one task and nothing else is ready.
        """
        if len(command.reports) != 1 or state.ready or state.nested.waiting(state.jobs, state.hosts):
            return []
        (report,) = command.reports
        released = _released_by(state, report)
        if released is None or command.host not in state.hosts:
            return []
        job, group = released
        attempt = state.hosts[command.host].attempts.get((report.job, report.task, report.attempt))
        is_large = report.result is not None and report.result.size_bytes >= LEAST_BYTES
        # The pool can be told of slots that are about to be free, but not of memory and GPUs.
        if attempt is None or job.request.needs or is_large or large_results(state, group.sources):
            return []
        freed = {command.host: state.jobs[report.job].request_of(attempt).slots}
        pool = HostPool(state, hosts, freed, ahead=False)
        task = job.first + group.first
        self._place(pool, job.request, job.id, range(task, task + 1), command.at)
        return pool.commands(command.at, term)

    def _place(self, pool: HostPool, request: ResourceRequest, job: int, tasks: range, now: float) -> None:
        """Gives each task to the best host that has room for it, until no host has."""
        if self._job_class is None or self._job_class.request != request:
            self._job_class = JobClass(0, request, ())
        bits, task = pool.state.host_index.of(self._job_class, pool.state.hosts), tasks.start
        for calls in islice(idle_workers(pool, request, bits, now), len(tasks)) if request.pool else ():
            calls.append((job, task, 1))
            task += 1
        choices = pool.choices(request, bits)
        while choices and task < tasks.stop:
            best = choices[0][-1]  # a choice is the keys that the heap sorts by, followed by the host
            lacks_slots = best.used and best.used + request.slots > best.limit
            lacks_resources = request.needs and not best.host.has_room(request, best.taken)
            if lacks_slots or lacks_resources:
                heappop(choices)
                continue
            pool.give(best, request, (job, task, 1))
            best.refs(request).append((job, task, 1))
            heapreplace(choices, choice(best, request))
            task += 1


def _released_by(state: ClusterState, report: Report) -> tuple[Job, SourceGroup] | None:
    """Returns the job and the group of the one task that a report lets start, if no other task could come first."""
    dependents = state.dependents
    waiters = dependents.results.by_job.get(report.job, {}).get(report.task, ())
    if report.outcome != "succeeded" or len(waiters) != 1:
        return None
    if report.job in dependents.whole or report.job in dependents.each or report.job in dependents.single:
        return None
    (waiter,) = waiters
    source, job = state.jobs[report.job], state.jobs[waiter.job]
    assert job.sources is not None
    group = job.sources.groups[waiter.group]
    if source.queued > source.blocked or job.queued > job.blocked:  # These wait for their job's `max_running`.
        return None
    is_released = group.count == 1 and len(job.sources.missing[waiter.group]) == 1
    return (job, group) if is_released and _is_plain(job.spec) and not hosts_with_workers(job) else None


def _is_plain(spec: JobSpec) -> bool:
    """Returns whether a job can be placed without the rules for gangs, alternatives, nesting, locality and reuse."""
    return not (spec.gang or spec.alternatives or spec.parent or spec.reuse or data_of(spec))
