"""Lets tasks take the results of equal earlier ones, instead of running. [pure]"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, ReuseTasks
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.handlers.table import handler
from depalma.master.state.jobs import Job
from depalma.master.state.queue.dependencies import settle_in_steps
from depalma.master.state.queue.gangs import positions_with
from depalma.master.state.resumption import TaskCheckpoints
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import QUEUED, SUCCEEDED
from depalma.model.submission.reads import stamps_bytes
from depalma.model.submission.reuse import KEY_BYTES


@handler
def reuse_tasks(state: ClusterState, command: ReuseTasks) -> Steps[Applied | LogCommandRejected]:
    job = state.jobs.get(command.job)
    if job is None:
        return no_such_job(command.job)
    if not (yield from _fits(state.jobs, job, command)):
        return LogCommandRejected("not_queued", f"tasks of job {job.id} have changed since they were compared")
    yield from apply_comparison(state.jobs, job, command)
    if command.equal:
        refs = tuple((job.id, task, 1) for task, _, _ in command.equal)
        state.events.add("task.finished", command.at, refs=refs, words=bytes([SUCCEEDED]) * len(refs))
    yield from settle_in_steps(state, job, command.at)
    return Applied(None, state.version)


def has_reusable_result(job: Job | None, index: int, key: bytes) -> bool:
    """Returns whether a task has this key and has succeeded, with the rest of its gang, and its files are kept."""
    if job is None or job.keys is None or job.removed or not job.has(index):
        return False
    gang = positions_with(job, index)
    has_succeeded = job.states.count(SUCCEEDED, gang.start, gang.stop) == len(gang)
    return has_succeeded and job.keys.key_of(index - job.first) == key


def _keys_of(command: ReuseTasks) -> dict[int, bytes]:
    return {task: command.keys[at * KEY_BYTES : (at + 1) * KEY_BYTES] for at, task in enumerate(command.indices)}


def _fits(jobs: Mapping[int, Job], job: Job, command: ReuseTasks) -> Steps[bool]:
    """Returns whether all tasks still await their keys, all earlier ones can be reused, and no gang is split."""
    if job.keys is None or not job.awaits_keys or len(command.keys) != KEY_BYTES * len(command.indices):
        return False
    if len(command.stamps) not in (0, stamps_bytes(job.spec) * len(command.indices)):
        return False
    keys, reused = _keys_of(command), {task for task, _, _ in command.equal}
    if len(reused) < len(command.equal) or any(first >= second for first, second in pairwise(command.indices)):
        return False
    for batch in batches(command.indices):
        for task in batch:
            if not job.has(task) or job.states[task - job.first] != QUEUED or job.keys.has_key(task - job.first):
                return False
            gang = [job.first + position for position in positions_with(job, task)]
            if any(other not in keys or (other in reused) != (task in reused) for other in gang):
                return False
        yield
    return all(task in keys and has_reusable_result(jobs.get(of), at, keys[task]) for task, of, at in command.equal)


def apply_comparison(jobs: Mapping[int, Job], job: Job, command: ReuseTasks) -> Steps[None]:
    """Records the keys in a job, and ends the tasks that are reused. A dry run does that to jobs of its own."""
    assert job.keys is not None
    equal = {task: (jobs[earlier], index) for task, earlier, index in command.equal}
    size_bytes = stamps_bytes(job.spec)
    for batch in batches(enumerate(_keys_of(command).items())):
        for at, (task, key) in batch:
            stamps = command.stamps[at * size_bytes : (at + 1) * size_bytes]
            if task in equal:
                earlier, index = equal[task]
                job.keys.put(task - job.first, key, earlier.origin_of(index) or (earlier.id, index), stamps)
                job.take_result(task, earlier, index, command.at)
                _take_checkpoint(job, task, earlier, index)
                if job.spec.prune and job.spec.prune == earlier.spec.prune and earlier.resumption:
                    job.ensure_resumption().ladder.enter_copy(task, earlier.resumption.ladder, index)
            else:
                job.keys.put(task - job.first, key, None, stamps)
        yield


def _take_checkpoint(job: Job, task: int, earlier: Job, index: int) -> None:
    """Gives a reused task the last checkpoint of the earlier one, which is among its files."""
    kept = earlier.resumption.checkpoints.get(index) if earlier.resumption else None
    if kept is not None and kept.newest is not None:
        job.ensure_resumption().checkpoints[task] = TaskCheckpoints(replace(kept.newest, left_by=0))
