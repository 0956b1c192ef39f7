"""What the translation of directives asks of the cluster; each thing once, and only if a directive needs it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from depalma.client.connecting.login import login_name
from depalma.client.routes import gpus, hosts, job_control, jobs, submissions, users
from depalma.ctl.session import CliSession
from depalma.ctl.slurm import notation
from depalma.errors import Rejected
from depalma.model.submission import slurm_arrays
from depalma.model.task_states import UNFINISHED_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostViewJson, JobViewJson, SlurmSettingsJson, TaskViewJson

#: The filter for the jobs that have not ended.
UNFINISHED = ",".join(UNFINISHED_STATES)
#: An id that has come round more often than this since its task was submitted is not found any more.
_MOST_ROUNDS = 100


class Lab:
    """The requests that Slurm's commands make to the cluster. Facts about the cluster are cached."""

    def __init__(self, session: CliSession) -> None:
        self.session = session

    @cached_property
    def settings(self) -> SlurmSettingsJson:
        """The cluster's name as `cluster`, and its setting `slurm` as `translations`."""
        return self.session.run(submissions.slurm_settings())

    @cached_property
    def hosts(self) -> list[HostViewJson]:
        return self.session.run(hosts.hosts())

    @cached_property
    def user(self) -> str:
        """The name that the caller's jobs have."""
        return self.session.run(users.whoami())["name"] or login_name()

    def check_cluster(self, names: str) -> None:
        """Refuses a value of Slurm's --clusters that names another cluster than this. Errors: ValueError."""
        for name in set(names.split(",")) - {"", "all"}:
            if name != (own := self.settings["cluster"]):
                raise ValueError(f"this cluster is {own}, not {name}; choose another with: depalmactl context use")

    def cards_by_host(self, model: str) -> Counter[str]:
        """Returns how many GPUs of a model each host offers."""
        return Counter(gpu["host"] for gpu in self.session.run(gpus.gpus(model=model)) if gpu["state"] != "kept")

    def signal(self, tasks: Sequence[TaskViewJson], signal: str) -> None:
        """Sends a signal, written as `TARGET:SIGNAL`, to running tasks of any jobs. Errors: Rejected."""
        for job, indices in _indices_by_job(tasks).items():
            self.session.run(job_control.signal(job, indices, signal))

    def requeue(self, tasks: Sequence[TaskViewJson]) -> None:
        """Stops running tasks of any jobs, and queues them again. Errors: Rejected."""
        for job, indices in _indices_by_job(tasks).items():
            self.session.run(job_control.requeue(job, indices, self.user))

    def job(self, job: int) -> JobViewJson:
        return self.session.run(jobs.job(job))

    def existing(self, ids: Iterable[int]) -> Iterator[JobViewJson]:
        """Yields those of the jobs that the cluster knows."""
        for job in ids:
            try:
                yield self.job(job)
            except Rejected as error:
                if error.code not in ("unknown_job", "job_gone"):
                    raise

    def parse_job_id(self, text: str) -> notation.JobId:
        """Returns the job, and the array indices, that a job id of Slurm names. Errors: ValueError.

        The numeric ids of array tasks wrap around after `period` jobs, so several arrays may have had the same one.
        Such an id means the array that has not ended, or else the newest.
        """
        named = notation.parse_job_id(text)
        if not named.period or not named.indices or named.job + named.period > self._newest_job:
            return named
        index = named.indices[0]
        candidates = range(named.job, self._newest_job + 1, named.period)[-_MOST_ROUNDS:]
        arrays = [view for view in self.existing(candidates) if self._has_index(view, index)]
        unfinished = [view for view in arrays if view["finished_at"] is None]
        if len(unfinished) > 1:
            choices = " or ".join(f"{view['id']}_{index}" for view in unfinished)
            raise ValueError(f"the job id {text} is ambiguous: write {choices}")
        return notation.JobId((unfinished or arrays)[-1]["id"], [index]) if arrays else named

    @cached_property
    def _newest_job(self) -> int:
        """The highest job id in the cluster, or 0.

        It bounds the search for the array that a task's numeric id means.
        """
        page = self.session.run(jobs.job_page({"limit": 1, "since": 1}))
        return max((view["id"] for view in page["jobs"]), default=0)

    def _has_index(self, view: JobViewJson, index: int) -> bool:
        """Returns whether a job is an array that has a task with this index of Slurm's."""
        count = view["tasks"]["total"] // slurm_arrays.tagged_nodes(view["tags"], view["tasks"]["total"])
        tagged = slurm_arrays.tagged_indices(view["tags"], count)
        if tagged or count == 1:
            return index in tagged
        if count < view["tasks"]["total"]:
            return 0 <= index - self.first_index(view["id"]) < count
        tasks = self.session.run(jobs.task_page(view["id"], {"after": index - 1, "limit": 1}))["tasks"]
        return any(task["index"] == index for task in tasks)

    def first_index(self, job: int) -> int:
        """Returns the index of a job's first task."""
        return self.session.run(jobs.task_page(job, {"limit": 1}))["tasks"][0]["index"]

    def jobs(self, **filters: object) -> list[JobViewJson]:
        """Returns all jobs that match, newest first."""
        return self.session.run(jobs.job_list(filters))["jobs"]

    def tasks(self, job: int, state: str | None = None) -> Iterator[TaskViewJson]:
        """Yields the tasks of a job, by index."""
        after: int | None = -1
        while after is not None:
            page = self.session.run(jobs.task_page(job, {"state": state, "after": after, "limit": 10_000}))
            yield from page["tasks"]
            after = jobs.next_after(page)


def _indices_by_job(tasks: Sequence[TaskViewJson]) -> dict[int, list[int]]:
    by_job: dict[int, list[int]] = {}
    for task in tasks:
        by_job.setdefault(task["job"], []).append(task["index"])
    return by_job
