"""Says in sentences what an action will do to single tasks."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from depalma.master.api.job_previews import Task, tasks_named
from depalma.master.api.previews import digest_of
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.steps import Steps, batches
from depalma.model.api.previews import Preview


def tasks_preview(
    state: ClusterState, tasks: Iterable[Task], is_hit: Callable[[Job, int], bool], *, fate: str, spared_because: str
) -> Steps[Preview]:
    """Returns the preview of an action on tasks that exist. `fate` follows `will`, as in `be cancelled`.

    The digest covers for each job whether it loses running work, since single tasks start and end all the time.
    """
    running, waiting, spared = list[Task](), list[Task](), list[Task]()
    for batch in batches(tasks):
        for number, index in batch:
            job = state.jobs[number]
            (spared if not is_hit(job, index) else running if index in job.running else waiting).append((number, index))
        yield
    busy = {job for job, _ in running}
    jobs = sorted(busy.union(job for job, _ in waiting))
    will = [f"The waiting {tasks_named(waiting)} will {fate}."] if waiting else []
    if any(state.jobs[job].request.gang for job in jobs):
        will.append("If one member of a gang ends, all do.")
    return Preview(
        will=will,
        loses=[f"The running {tasks_named(running)} will {fate}."] if running else [],
        will_not=[f"Nothing happens to {tasks_named(spared)}: {spared_because}."] if spared else [],
        jobs=jobs,
        digest=digest_of(fate, jobs, busy),
    )
