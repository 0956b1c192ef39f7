"""Places the first tasks of a submission before it is applied, so that one log entry holds both. [pure]

Only where no question of order arises: the queue is empty, and no task lends its slot. The result is then what
`dispatcher.plan` would decide one commit later. Everything else is left to that.
"""

from __future__ import annotations

from collections.abc import Mapping
from heapq import heappop, heapreplace

from depalma.model import JobSpec
from depalma.model.environments import environment_key
from depalma.model.nesting import PARENT
from depalma.scheduler.data_locality import data_of
from depalma.scheduler.placement import HostOffer, HostPool, choice
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import AddTasks, AssignTasks, SubmitJob
from depalma.state.queue.ready_jobs import JobClass
from depalma.state.queue.resource_requests import ResourceRequest, request_of

#: More tasks are not worth a later answer to their submission.
MOST_TASKS = 64


class FirstTasks:
    """Plans for one leader."""

    def __init__(self) -> None:
        self._job_class: JobClass | None = None  #: of the last submission: it knows which hosts fit

    def plan(
        self,
        state: ClusterState,
        hosts: Mapping[str, HostOffer],
        command: SubmitJob | AddTasks,
        term: int,
        authenticated: bool = False,
    ) -> list[AssignTasks]:
        """Returns the assignments that may follow the command, if that is the next one to be applied; changes nothing.

        A spec must be valid. If the command is refused, or repeats an earlier request, the tasks do not exist and the
        state refuses their assignment, as it does beyond a limit or a quota.
        `authenticated`: a personal token has sent it.
        """
        if state.ready or state.nested.waiting(state.jobs, state.hosts):
            return []
        if isinstance(command, SubmitJob):
            spec = command.spec
            if spec.hold or spec.after or spec.sources or spec.start_at > command.at:
                return []
            job_id, first, count, running = state.next_job, spec.first_index, spec.count, 0
            request = request_of(spec, state.code_index_for(spec), environment_key(spec, authenticated=authenticated))
        else:
            job = state.jobs.get(command.job)
            if job is None or command.sources or job.queued or job.held or job.suspension or job.waits:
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
        self._place(pool, request, job_id, range(first, first + count))
        return pool.commands(command.at, term)

    def _place(self, pool: HostPool, request: ResourceRequest, job: int, tasks: range) -> None:
        """Gives each task to the best host that has room for it, until no host has."""
        if self._job_class is None or self._job_class.request != request:
            self._job_class = JobClass(0, request, ())
        choices = pool.choices(request, pool.state.host_index.of(self._job_class, pool.state.hosts))
        task = tasks.start
        while choices and task < tasks.stop:
            best = choices[0][-1]  # a choice is the keys that the heap sorts by, followed by the host
            lacks_slots = best.used and best.used + request.slots > best.limit
            lacks_resources = request.needs and not best.host.has_room(request.needs, best.taken)
            if lacks_slots or lacks_resources:
                heappop(choices)
                continue
            pool.give(best, request, (job, task, 1))
            best.refs(request).append((job, task, 1))
            heapreplace(choices, choice(best, request))
            task += 1


def _is_plain(spec: JobSpec) -> bool:
    return not (spec.gang or spec.alternatives or PARENT in spec.env or data_of(spec))
