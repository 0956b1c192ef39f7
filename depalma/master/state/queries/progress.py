"""How far tasks and jobs are, and what they use: from the leader's samples and the last values in the state. [pure]"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.resource_requests import limits_attempts
from depalma.master.state.steps import BATCH, Steps, batches
from depalma.model.output.progress import PROGRESS, CurrentGpuUse, CurrentUse, Progress, TaskSample
from depalma.model.output.reported_values import LastValues, picked
from depalma.model.output.task_warnings import WarnedTask, most_varied


def live_samples(state: ClusterState, job: Job) -> list[TaskSample]:
    """Returns the latest measurements and progress that agents have reported of the job's running attempts."""
    return [sample for sample in state.samples.get(job.id, {}).values() if _is_live(job, sample)]


def _is_live(job: Job, sample: TaskSample) -> bool:
    """Returns whether a sample is of the task's running attempt, and not left over from an earlier one."""
    attempt = job.running.get(sample.task)
    return attempt is not None and attempt.number == sample.attempt


def fraction_of(values: LastValues) -> float | None:
    """Returns the progress among reported values, within 0 and 1."""
    fraction = picked(values, PROGRESS).get(PROGRESS)
    return None if fraction is None else min(1.0, max(0.0, fraction))


def task_progress(state: ClusterState, job: Job, index: int) -> Progress | None:
    """Returns what the running or final attempt of a task has reported last; None if it has reported nothing."""
    sample = state.samples.get(job.id, {}).get(index)
    if sample is not None and sample.values and _is_live(job, sample):
        return Progress(fraction_of(sample.values), sample.ends_at, dict(sample.values))
    record = job.outcome(index) if job.done.has_values else None
    if record is None or not record.values:
        return None
    fraction = 1.0 if record.state == "succeeded" else fraction_of(record.values)
    return Progress(fraction, None, dict(record.values))


def task_values(state: ClusterState | None, job: Job, index: int) -> LastValues:
    """Returns the values of the last attempt of a task that has any. Without `state`, running ones do not count."""
    if index in job.running:
        sample = state.samples.get(job.id, {}).get(index) if state is not None else None
        values = sample.values if sample is not None and _is_live(job, sample) else ()
    else:
        values = record.values if job.done.has_values and (record := job.outcome(index)) else ()
    history = job.histories.get(index - job.first)
    return values or (history.values if history else ())


def has_stored_values(job: Job) -> bool:
    """Returns whether some attempt of the job has ended with reported values."""
    return job.done.has_values or any(history.values for history in job.histories.values())


def job_progress(state: ClusterState, job: Job) -> Progress | None:
    """Returns how far a job is, with each ended task counted as done; None if no task has reported."""
    if job.spec.pilots_of or (job.id not in state.samples and not job.done.has_values):
        return None
    if job.total == 1:
        return task_progress(state, job, job.first)
    samples = [sample for sample in live_samples(state, job) if sample.values]
    if not samples and not job.done.has_values:
        return None
    done = job.done.ended + sum(fraction_of(sample.values) or 0.0 for sample in samples)
    return Progress(round(done / job.total, 6), _estimated_end(job, samples), {})


def _estimated_end(job: Job, samples: list[TaskSample]) -> float | None:
    """Estimates when a job ends from the progress that its running tasks report; None if that cannot be told.

    Queued tasks are assumed to take as long as the running ones, and to follow them on the same slots.
    """
    ends = sorted(sample.ends_at for sample in samples if sample.ends_at is not None)
    if not ends or (job.queued and job.held) or job.waits_for_storage:
        return None
    starts = [sample.counted_since for sample in samples if sample.ends_at is not None]
    task_s = (sum(ends) - sum(starts)) / len(ends)
    full_rounds, rest = divmod(job.queued, len(job.running))
    end = ends[-1]
    if rest:
        end = max(end, ends[min(rest, len(ends)) - 1] + task_s)
    return round(end + full_rounds * task_s)


def current_use(state: ClusterState, job: Job) -> CurrentUse | None:
    """Returns what the running tasks use; None while none has been measured."""
    samples = live_samples(state, job)
    memory = {sample.task: sample.memory_bytes for sample in samples if sample.memory_bytes is not None}
    if not memory:
        return None
    cpus = round(sum(sample.cpus or 0.0 for sample in samples), 2)
    requests = Counter(job.running[task].alternative for task in memory)
    given_cpus = round(sum(job.spec_of(number).cpus * tasks for number, tasks in requests.items()), 2)
    largest = max(memory, key=memory.__getitem__)
    limit_bytes = job.spec_of(job.running[largest].alternative).memory_bytes
    total_bytes = sum(memory.values())
    return CurrentUse(len(memory), cpus, total_bytes, memory[largest], _gpu_use(samples), given_cpus, limit_bytes)


def task_gpu_use(state: ClusterState, job: Job, index: int) -> CurrentGpuUse | None:
    """Returns what a running task uses of its GPUs; None while that has not been measured."""
    sample = state.samples.get(job.id, {}).get(index)
    return _gpu_use([sample]) if sample is not None and _is_live(job, sample) else None


def _gpu_use(samples: list[TaskSample]) -> CurrentGpuUse | None:
    """Returns the samples' mean GPU load, total GPU memory and longest idle time; None if not measured."""
    uses = [use for sample in samples for use in sample.cards]
    busy = [use.busy_percent for use in uses if use.busy_percent is not None]
    memory = [use.memory_bytes for use in uses if use.memory_bytes is not None]
    if not busy and not memory:
        return None
    idle_s = max(sample.gpu_idle_s for sample in samples)
    return CurrentGpuUse(round(sum(busy) / len(busy), 1) if busy else None, sum(memory) if memory else None, idle_s)


def task_warnings(state: ClusterState, job: Job, index: int) -> tuple[str, ...]:
    """Returns the warnings of the running or final attempt of a task."""
    sample = state.samples.get(job.id, {}).get(index)
    if sample is not None and _is_live(job, sample):
        return sample.warnings
    record = job.outcome(index) if job.done.has_warnings else None
    return record.warnings if record is not None else ()


def warned_tasks(state: ClusterState, job: Job) -> tuple[WarnedTask, ...]:
    """Returns a few tasks with their warnings. Running tasks come first, because their user can still act."""
    running = sorted(sample.task for sample in live_samples(state, job) if sample.warnings)
    ended = [*reversed(job.done.warned_failures), *reversed(job.done.warned_successes)]
    indices = dict.fromkeys([*running, *(each.task for each in ended)])
    return tuple(most_varied([WarnedTask(index, task_warnings(state, job, index)) for index in indices]))


def job_warnings(state: ClusterState, job: Job) -> tuple[str, ...]:
    """Returns the warnings of `warned_tasks` as lines. In a job of several tasks, each begins with its task."""
    if job.total == 1:
        return task_warnings(state, job, job.first)
    return tuple(f"task {job.id}.{one.task}: {text}" for one in warned_tasks(state, job) for text in one.warnings)


def time_left_s(state: ClusterState, job: Job, now: float) -> float | None:
    """Returns the time until the first running task reaches its time limit; None if none will."""
    if not limits_attempts(job.spec) or len(job.running) == job.awaiting_room:
        return None
    first = min(limit_starts(state, job, now).values())
    return max(0, round(job.spec.timeout_s - max(0.0, now - first)))


def limit_starts(state: ClusterState, job: Job, now: float) -> dict[int, float]:
    """Returns for each running task the time from which a time limit counts."""
    starts = {index: attempt.started_at or now for index, attempt in job.running.items()}
    starts.update((sample.task, sample.counted_since) for sample in live_samples(state, job))
    return {index: start for index, start in starts.items() if not job.running[index].awaits_room}


def first_reporters(state: ClusterState, job: Job, most: int) -> Steps[list[int]]:
    """Returns the lowest `most` indices of tasks that have reported progress or other values."""
    first: list[int] = []
    for batch in batches(last_values(state, job)):
        first = sorted([*first, *(index for index, values in batch if values)])[:most]
        yield
    return first


def last_values(state: ClusterState, job: Job) -> Iterator[tuple[int, LastValues]]:
    """Yields the index and the last reported values, which may be empty, of running and finished tasks, in no order."""
    rows = job.done.rows if job.done.has_values else 0  # of this moment, so that no task is seen running and ended
    for sample in live_samples(state, job):
        yield sample.task, sample.values
    for start in range(0, rows, BATCH):
        for index, outcome, _, _ in job.done.attempts(start, min(rows, start + BATCH)):
            yield index, outcome.values
