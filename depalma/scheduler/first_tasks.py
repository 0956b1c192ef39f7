"""Places the first tasks of a submission before it is applied, so that one log entry holds both. [pure]

Only where no question of order arises: the queue is empty, and no task lends its slot. The result is then what
`dispatcher.plan` would decide one commit later. Everything else is left to that.
"""

from __future__ import annotations

from collections.abc import Mapping
from heapq import heappop, heapreplace
from operator import attrgetter

from msgspec.structs import replace

from depalma.model import JobSpec
from depalma.model.nesting import PARENT
from depalma.scheduler.data_locality import data_of
from depalma.scheduler.placement import HostOffer, HostPool, choice
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import AddTasks, AssignTasks, SubmitJob
from depalma.state.queue.ready_jobs import JobClass
from depalma.state.queue.resource_requests import ResourceRequest, request_of

#: More tasks are not worth a later answer to their submission.
MOST_TASKS = 64
_USED = attrgetter("used")


class FirstTasks:
    """Plans for one leader."""

    def __init__(self) -> None:
        self._job_class: JobClass | None = None  #: of the last submission: it knows which hosts fit
        #: the offers and all else that the last lone task was placed by, and where it went
        self._last: tuple[Mapping[str, HostOffer], object, AssignTasks] | None = None

    def plan(
        self, state: ClusterState, hosts: Mapping[str, HostOffer], command: SubmitJob | AddTasks, term: int
    ) -> list[AssignTasks]:
        """Returns the assignments that may follow the command, if that is the next one to be applied; changes nothing.

        A spec must be valid. If the command is refused, or repeats an earlier request, the tasks do not exist and the
        state refuses their assignment, as it does beyond a limit or a quota.
        """
        if state.ready or state.nested.waiting(state.jobs, state.hosts):
            return []
        if isinstance(command, SubmitJob):
            spec = command.spec
            if spec.hold or spec.after or spec.start_at > command.at:
                return []
            job_id, first, count, running = state.next_job, spec.first_index, spec.count, 0
            request = request_of(spec, state.code_index_for(spec))
        else:
            job = state.jobs.get(command.job)
            if job is None or job.queued or job.held or job.suspension or job.waits:
                return []
            spec, request = job.spec, job.request
            job_id, first, count, running = job.id, job.first + job.total, command.count, len(job.running)
        if not _is_plain(spec):
            return []
        most = 1 if spec.limits or state.limits.are_set or state.quotas else MOST_TASKS
        count = min(count, most, spec.max_running - running if spec.max_running else count)
        is_lone = count == 1 and not request.needs
        grounds = is_lone and (request, term, state.host_index.version, [*map(_USED, state.hosts.values())])
        if self._last is not None and self._last[0] is hosts and self._last[1] == grounds:
            return [replace(self._last[2], tasks=((job_id, first, 1),), at=command.at)]
        pool = HostPool(state, hosts, {}, ahead=False)
        self._place(pool, request, job_id, range(first, first + count))
        planned = pool.commands(command.at, term)
        self._last = (hosts, grounds, planned[0]) if is_lone and planned else None
        return planned

    def _place(self, pool: HostPool, request: ResourceRequest, job: int, tasks: range) -> None:
        if self._job_class is None or self._job_class.request != request:
            self._job_class = JobClass(0, request, ())
        choices = pool.choices(request, pool.state.host_index.of(self._job_class, pool.state.hosts))
        task = tasks.start
        while choices and task < tasks.stop:
            best = choices[0][5]
            full = best.used and best.used + request.slots > best.limit
            if full or (request.needs and not best.host.has_room(request.needs, best.taken)):
                heappop(choices)
                continue
            pool.give(best, request, (job, task, 1))
            best.refs(request).append((job, task, 1))
            heapreplace(choices, choice(best, request))
            task += 1


def _is_plain(spec: JobSpec) -> bool:
    return not (spec.gang or spec.alternatives or PARENT in spec.env or data_of(spec))
