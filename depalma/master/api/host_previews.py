"""What draining, removing or giving up a host will do to the work on it (see previews.py)."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence

from depalma.master.api.previews import digest_of, with_bound
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.handlers.finishing import runs_again_if_lost, runs_again_if_moved
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import misfit
from depalma.model.api.previews import Preview
from depalma.model.text.amounts import counted

#: Jobs that get a sentence of their own, of each kind.
_NAMED = 10


def of_drain(state: ClusterState, host: Host, deadline_s: float | None) -> Preview:
    """Returns what a drain does. Only a deadline stops tasks."""
    will = [f"{host.name} gets no new tasks until it is undrained."]
    if deadline_s and host.attempts:
        will.append("Its tasks may finish until the deadline.")
    if deadline_s is not None:
        return _of_stopping(state, host, runs_again_if_moved, "at the deadline" if deadline_s else "now", will)
    if host.drain is not None and host.drain.deadline_at is not None:
        will.append("Its present deadline is lifted.")
    jobs = {state.jobs[job]: count for job, count in sorted(host.by_job.items())}
    will += _sentences(jobs, lambda job, count: f"{_tasks_of(job, count)} may finish there.")
    return Preview(will=will, digest=digest_of(host.added_at))


def of_removal(state: ClusterState, host: Host, lost_data: Sequence[str]) -> Preview:
    """Returns what removing a host does. `lost_data` has sentences about what exists only there."""
    will = [f"{host.name} leaves the cluster and its agent exits. It stays away until it is added again."]
    return _of_stopping(state, host, runs_again_if_lost, "now", will, lost_data)


def of_loss(state: ClusterState, host: Host) -> Preview:
    """Returns what declaring a silent host lost does."""
    will = [f"{host.name} counts as off. If it is merely cut off, its tasks run twice for a while."]
    return _of_stopping(state, host, runs_again_if_lost, "now", will)


def _of_stopping(
    state: ClusterState,
    host: Host,
    runs_again: Callable[[Job, int], bool],
    when: str,
    will: list[str],
    lost_data: Sequence[str] = (),
) -> Preview:
    """Returns the preview of an action that ends all attempts on a host.

    The digest covers the jobs that end as lost. Of those that run again it covers only the users, since jobs may come
    and go faster than anybody reads.
    """
    moved: dict[Job, int] = {}
    lost: dict[Job, int] = {}
    for job_id, index, _ in sorted(host.attempts):
        job = state.jobs[job_id]
        if not job.is_cancelled(index):
            fate = moved if runs_again(job, index) else lost
            fate[job] = fate.get(job, 0) + 1

    def move(job: Job, count: int) -> str:
        start = "from the last checkpoint" if job.spec.checkpoint else "from the beginning"
        gang = ", and so will the rest of the gang" if job.request.gang > 1 else ""
        wait = "" if _fits_elsewhere(state, job, host) else " No other host can take this work now, so it will wait."
        return f"{_tasks_of(job, count)} will be stopped {when} and run again {start}{gang}.{wait}"

    def loss(job: Job, count: int) -> str:
        why = "has no retries left for lost tasks" if job.spec.restartable else "is not restartable"
        waiters = [_named(state.jobs[each]) for each in sorted(state.dependents.waiters_of(job.id))]
        more = f" and {len(waiters) - _NAMED} more" * (len(waiters) > _NAMED)
        waiting = f" Waiting for it: {', '.join(waiters[:_NAMED])}{more}." if waiters else ""
        return f"{_tasks_of(job, count)} will be stopped {when} and end as lost, since the job {why}.{waiting}"

    resumed = {job: count for job, count in moved.items() if job.spec.checkpoint}
    restarted = {job: count for job, count in moved.items() if not job.spec.checkpoint}
    users = (zlib.crc32(job.spec.user.encode()) for job in moved)
    return Preview(
        will=[*will, *_sentences(resumed, move)],
        loses=[*_sentences(lost, loss), *_sentences(restarted, move), *lost_data],
        jobs=sorted(job.id for job in moved | lost),
        digest=with_bound(digest_of(host.added_at, [job.id for job in lost], lost_data), users),
    )


def _fits_elsewhere(state: ClusterState, job: Job, host: Host) -> bool:
    """Returns whether enough other hosts could run a job's task now, if they were empty."""
    others = (other for other in state.hosts.values() if other is not host)
    fitting = sum(any(not misfit(way, other, other.slots) for way in job.request.variants) for other in others)
    return fitting >= (job.spec.hosts or 1)


def _sentences(tasks: dict[Job, int], sentence: Callable[[Job, int], str]) -> list[str]:
    """Returns a sentence for each of the first jobs, and one that counts the others."""
    more = [f"Not listed: {counted(len(tasks) - _NAMED, 'more job')} of this kind."] * (len(tasks) > _NAMED)
    return [*(sentence(job, count) for job, count in list(tasks.items())[:_NAMED]), *more]


def _tasks_of(job: Job, count: int) -> str:
    return f"{counted(count, 'task')} of {_named(job)}"


def _named(job: Job) -> str:
    about = ", ".join(filter(None, (job.spec.name, job.spec.user)))
    return f"job {job.id} ({about})" if about else f"job {job.id}"
