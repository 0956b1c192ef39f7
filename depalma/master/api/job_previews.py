"""Says in sentences what an action will do to jobs, and why it leaves others alone.

A few jobs are described one by one, and more by their owners. The digest covers, for a few, each job and whether it
has begun; for more, each owner and whether any of their jobs has. Jobs may drop out of many, but none may join them. So
thousands of jobs that start and end all the time can still be cancelled, while one more job, or the first work that
would be lost, is a change.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice

from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.job_actions import DONE
from depalma.master.api.previews import digest_of, with_bound
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.handlers.job_changes import was_cancelled
from depalma.master.state.jobs import Job
from depalma.master.state.queries.dependent_jobs import Dependent, after_cancelling, after_retrying
from depalma.master.state.queries.never_starts import no_host_cause
from depalma.master.state.queries.progress import limit_starts
from depalma.master.state.queue.resource_requests import limits_attempts, request_of
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import FAILURES, SUCCEEDED
from depalma.model.api.previews import Preview
from depalma.model.data.each_file import lacks_tasks
from depalma.model.submission.job_changes import JobChanges, changed_spec, requests_of
from depalma.model.text.amounts import counted
from depalma.model.text.id_lists import ids_text

#: The id of its job, and its index.
type Task = tuple[int, int]

FEW = 10
_NAME_CHARACTERS = 60
_PLURAL = {"is": "are", "has": "have", "was": "were"}
_FATES = {
    "cancelled": "will be cancelled too",
    "cut": "will lose the tasks that wait for cancelled ones",
    "freed": "may then start",
    "revived": "will be back in the queue too",
}


async def preview_of(
    api: Api, action: str, jobs: Sequence[Job], obstacles: Mapping[int, str], changes: JobChanges | None = None
) -> Preview:
    """Returns the preview of an action that changes these jobs, and leaves those with `obstacles` alone."""
    dependents: list[Dependent] = []
    if jobs and action in ("cancel", "retry"):
        dependents = await in_slices((after_cancelling if action == "cancel" else after_retrying)(api.state, jobs))
    preview = await in_slices(_preview(action, jobs, dependents, obstacles))
    if changes is not None:
        preview = await in_slices(_with_running_tasks(api.state, preview, jobs, changes))
        preview = replace(preview, will_not=[*preview.will_not, *_without_host(api.state, jobs[:FEW], changes)])
    # A job that was shown as a mere dependent must not be acted on itself.
    numbers = [*(2 * job.id for job in jobs), *(2 * one.job.id + 1 for one in dependents)]
    return replace(preview, digest=await asyncio.to_thread(with_bound, preview.digest, numbers))


def _preview(
    action: str, jobs: Sequence[Job], dependents: list[Dependent], obstacles: Mapping[int, str]
) -> Steps[Preview]:
    will, loses, matters = [], [], set[str]()
    for group in (yield from groups_of(jobs)):
        running, waiting, again, has_begun, lacks_some = 0, 0, 0, False, False
        for batch in batches(group):
            known = [job for job in batch if not lacks_tasks(job.spec)]  # In the others, one task stands for all.
            lacks_some = lacks_some or len(known) < len(batch)
            running += sum(len(job.running) for job in batch)
            waiting += sum(job.queued for job in known)
            again += sum(map(_tasks_to_retry, known)) if action == "retry" else 0
            has_begun = has_begun or any(map(_has_begun, batch))
            yield
        counts = {"unsuccessful": again} if action == "retry" else {"running": running, "waiting": waiting}
        counted_tasks = [counted(count, f"{word} task") for word, count in counts.items() if count]
        tasks = " and ".join(counted_tasks + ["a task for each file"] * lacks_some)
        will.append(f"{subject(group)} will be {DONE[action]}{tasks and f', with {tasks}'}.")
        if action == "cancel" and running:
            killed = counted(running, "running task")
            loses.append(f"{killed} of {ids_named(job.id for job in group if job.running)} will be killed.")
        has_begun = has_begun and action == "cancel"
        matters.add(f"{group[0].id if len(jobs) <= FEW else group[0].spec.user} {has_begun}")
    for fate, predicate in _FATES.items():
        sources = {one.job.id: one.source for one in dependents if one.fate == fate}
        for group in (yield from groups_of([one.job for one in dependents if one.fate == fate])):
            awaited = ids_named({sources[job.id] for job in group})
            verb = "depends" if len(group) == 1 else "depend"
            (loses if fate in ("cancelled", "cut") else will).append(
                f"{subject(group)} {verb} on {awaited}, and {predicate}."
            )
            matters.add(f"{group[0].id if len(sources) <= FEW else group[0].spec.user} {fate}")
    ids = [*(job.id for job in jobs), *(one.job.id for one in dependents)]
    will_not = refusals(DONE[action], obstacles)
    return Preview(will=will, loses=loses, will_not=will_not, jobs=ids, digest=digest_of(action, matters))


def _with_running_tasks(
    state: ClusterState, preview: Preview, jobs: Sequence[Job], changes: JobChanges
) -> Steps[Preview]:
    """Adds what changes do to the tasks that run. Of all changes, only a time limit can end them."""
    limit_s, at = changes.timeout_s or 0.0, now()
    overdue: list[Task] = []
    losers, has_other_resources, goes_on = set[int | str](), False, False
    for job in jobs:
        if job.running:
            spec = changed_spec(job.spec, changes.given())
            has_other_resources |= requests_of(spec) != requests_of(job.spec)
            starts = limit_starts(state, job, at) if limit_s and limits_attempts(spec) else {}
            late = [(job.id, index) for index, start in starts.items() if at - start >= limit_s]
            goes_on |= len(late) < len(job.running)
            if late:
                overdue += late
                losers.add(job.id if len(jobs) <= FEW else job.spec.user)
        yield
    will = ["Tasks that already run keep their resources."] * (has_other_resources and goes_on)
    will += ["The time limit also holds for running tasks, and counts from their start."] * bool(limit_s and goes_on)
    loses = [f"The running {tasks_named(overdue)} will be killed, for being over the new time limit."] * bool(overdue)
    digest = digest_of(preview.digest, sorted(losers))
    return replace(preview, will=preview.will + will, loses=preview.loses + loses, digest=digest)


def _without_host(state: ClusterState, jobs: Sequence[Job], changes: JobChanges) -> Iterator[str]:
    """Yields a sentence for each job that no host could run after the changes."""
    for job in jobs:
        specs = job.spec, changed_spec(job.spec, changes.given())
        before, after = (request_of(spec, job.code_index, is_personal=job.request.is_personal) for spec in specs)
        if after != before and (cause := no_host_cause(state, after)):
            yield f"No host can then run job {job.id}: {cause}."


def _has_begun(job: Job) -> bool:
    """Returns whether cancelling a job would lose work. A sweep may have nothing on a host between two tasks."""
    return bool(job.running) or (job.total > 1 and job.started_at is not None)


def _tasks_to_retry(job: Job) -> int:
    return job.total - job.tally[SUCCEEDED] if was_cancelled(job) else sum(job.tally[code] for code in FAILURES)


def groups_of(jobs: Sequence[Job]) -> Steps[list[list[Job]]]:
    """Returns the jobs as the subjects of sentences: each alone if they are few, and else by their owners."""
    if len(jobs) <= FEW:
        return [[job] for job in jobs]
    by_owner: dict[str, list[Job]] = {}
    for job in jobs:
        by_owner.setdefault(job.spec.user, []).append(job)
        yield
    return list(by_owner.values())


def subject(jobs: Sequence[Job]) -> str:
    """Returns `Job 3 (train) of ann` or `12 jobs of ann (4-14, 17)` for jobs of one owner."""
    first = jobs[0].spec
    owner = first.user or "the shared token"
    if len(jobs) > 1:
        return f"{len(jobs):,} jobs of {owner} ({_listed(job.id for job in jobs)})"
    name = first.name[:_NAME_CHARACTERS] + "…" * (len(first.name) > _NAME_CHARACTERS)
    return f"Job {jobs[0].id}{name and f' ({name})'} of {owner}"


def ids_named(ids: Iterable[int]) -> str:
    """Returns `job 3` or `jobs 4-14, 17`."""
    listed = _listed(ids)
    return f"job {listed}" if listed.isdigit() else f"jobs {listed}"


def tasks_named(tasks: Sequence[Task]) -> str:
    """Returns `task 3.0` or `tasks 3.0, 3.1`."""
    names = ", ".join(f"{job}.{index}" for job, index in sorted(tasks)[:FEW])
    return f"task{'s' * (len(tasks) > 1)} {names}" + f" and {len(tasks) - FEW:,} more" * (len(tasks) > FEW)


def _listed(ids: Iterable[int]) -> str:
    ranges = ids_text(sorted(ids)).split()
    return ", ".join(ranges[:FEW]) + " and more" * (len(ranges) > FEW)


def refusals(done: str, obstacles: Mapping[int, str]) -> list[str]:
    """Returns a sentence for each obstacle, with the jobs that have it. `done` is a participle, such as `held`."""
    by_reason: dict[str, list[int]] = {}
    for job, why in obstacles.items():
        by_reason.setdefault(why, []).append(job)
    sentences = []
    for why, ids in islice(by_reason.items(), FEW):
        reason = re.sub(r"^it (\w+)", lambda it: f"they {_PLURAL.get(it[1], it[1])}", why) if len(ids) > 1 else why
        sentences.append(f"{ids_named(ids).capitalize()} cannot be {done}: {reason}.")
    if others := [job for ids in islice(by_reason.values(), FEW, None) for job in ids]:
        sentences.append(f"{ids_named(others).capitalize()} cannot be {done} either; name one alone to learn why.")
    return sentences
