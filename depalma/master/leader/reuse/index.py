"""Finds tasks by their keys. It is derived from the jobs in the state, and only the leader has it. [pure]"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from depalma.master.state.handlers.reuse import has_reusable_result
from depalma.master.state.jobs import Job
from depalma.master.state.missing_outputs import names_outputs
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_keys import TaskId


class KeyIndex:
    """May name tasks that have failed or are gone, so each look-up asks the jobs."""

    def __init__(self) -> None:
        self._tasks: dict[bytes, tuple[TaskId, ...]] = {}
        self._computed_anew: set[bytes] = set()  #: the keys of tasks with `no_reuse`
        self.entries = 0

    def __contains__(self, key: bytes) -> bool:
        return key in self._tasks

    def add_jobs(self, jobs: Iterable[Job]) -> Steps[None]:
        for job in jobs:
            if job.keys is not None and not job.removed:
                for positions in batches(range(job.total)):
                    for position in positions:
                        if key := job.keys.key_of(position):
                            self.add(key, job, job.first + position)
                    yield
            yield

    def add(self, key: bytes, job: Job, index: int) -> None:
        self._tasks[key] = ((job.id, index), *self._tasks.get(key, ()))
        if job.spec.no_reuse:
            self._computed_anew.add(key)
        self.entries += 1

    def is_taken(self, key: bytes, job: int) -> bool:
        """Returns whether a task of this job has the key."""
        return any(other == job for other, _ in self._tasks.get(key, ()))

    def find(self, jobs: Mapping[int, Job], key: bytes) -> Iterator[TaskId]:
        """Yields the tasks with this key whose results the state still names, the newest first."""
        tasks: Iterable[TaskId] = self._tasks.get(key, ())
        if key in self._computed_anew:  # A later job may have taken the old result while the new one was computed.
            tasks = sorted(
                tasks, key=lambda one: (one[0] in jobs and jobs[one[0]].origin_of(one[1])) or one, reverse=True
            )
        for job_id, index in tasks:
            job = jobs.get(job_id)
            # Until some task of its job has an output, a task that has none may turn out to have failed.
            if job is None or (names_outputs(job) and not job.done.has_outputs):
                continue
            if has_reusable_result(job, index, key) and not _may_have_changed(jobs, job, index):
                yield job_id, index


def _may_have_changed(jobs: Mapping[int, Job], job: Job, index: int) -> bool:
    """Returns whether a task may have got other files or values than its key says.

    A success is final. But a job that has failed may be retried between the comparison of a task and its start.
    """
    for one in job.spec.after:
        if one.files and one.when != "ok" and (one.job not in jobs or jobs[one.job].done.has_withdrawn):
            return True
    # Old rule: before 0.8, a result that was only on its host may have been computed again meanwhile.
    sources = [jobs.get(source.job) for source in job.sources.of_task(index - job.first)] if job.sources else []
    return any(source and not source.spec.durable and source.done.has_withdrawn for source in sources)
