"""Makes a state the beginning of another cluster: after a restored snapshot, or a lost majority. [pure]

What was acknowledged after the state was taken is gone, but outside it is still known: job ids in users' scripts,
fences in their stores, event numbers of those that follow, agents that still run something. None of these may come
again with another meaning.
"""

from __future__ import annotations

from collections.abc import Iterator

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.finishing import lose_attempts
from depalma.master.state.jobs import Job
from depalma.master.state.steps import at_once
from depalma.master.state.webhook_events import collect
from depalma.model import JobSpec
from depalma.model.data.checkpoints import Restore
from depalma.model.jobs import script_of, trees_of
from depalma.model.software.code_tree import ARCHIVE_KINDS

#: The version (which fences are made of) and the numbers of events jump by so much for each round of job ids: more
#: than a cluster does in years.
NUMBERS_JUMP = 10**12
#: Job ids are for humans: they go on at the second next round number, or the next if that is far enough.
JOBS_ROUND = 1_000_000
JOBS_LOST_AT_MOST = 500_000


def first_job_after(last_job: int) -> int:
    """Returns the id with which a restored cluster begins, if `last_job` is the highest that is known to be used."""
    return (last_job + 1 + JOBS_LOST_AT_MOST) // JOBS_ROUND * JOBS_ROUND + JOBS_ROUND + 1


def begin_anew(state: ClusterState, reason: str) -> int:
    """Turns a restored state into the start of a new cluster, and returns how many attempts were lost.

    All attempts and incarnations end. Versions, job ids and event numbers jump, so that none given out since the
    snapshot is used again. The result depends on the state alone, so masters that each do this agree.
    """
    at = state.events.records[-1].at if state.events.records else 0.0
    first_skipped, earlier = state.next_job, state.restore.skipped if state.restore else ()
    state.next_job = first_job_after(state.next_job - 1)
    # So of two restored clusters, the one with the higher job ids has the higher numbers of every kind.
    jump = (state.next_job // JOBS_ROUND - state.version // NUMBERS_JUMP) * NUMBERS_JUMP
    state.version += jump
    state.restore = Restore(state.next_job, skipped=(*earlier, (first_skipped, state.next_job - 1)))
    state.events.next_index += jump
    state.webhooks.jump(jump, state.version)
    detail: Detail = {"reason": reason, "version": state.version, "next_job": state.next_job}
    state.events.add("cluster.restored", at, detail=detail)
    state.masters.clear()  # They were the old cluster's. The first leader records the new ones.
    state.invitations = {}  # they name the other cluster's masters
    state.sign_ins = {}  # Any of them may have been ended since.
    lost = 0
    for host in list(state.hosts.values()):
        if host.state in ("down", "lost"):
            continue
        host.set_state("lost", reason, at)
        state.events.add("host.lost", at, host=host.name, detail={"reason": reason})
        lost += at_once(lose_attempts(state, host, f"host {host.name} was lost: {reason}", at))
        host.retire()
    state.host_index.note(state.hosts, state.hosts)
    at_once(collect(state))
    return lost


def was_submitted(state: ClusterState, job_id: int) -> bool:
    """Returns whether this state has ever had a job of this id, which is so unless a restore has skipped the id."""
    skipped = state.restore.skipped if state.restore else ()
    return 0 < job_id < state.next_job and not any(first <= job_id <= last for first, last in skipped)


def were_skipped(first_job: int, last_job: int) -> bool:
    """Returns whether a range of ids, of which no job is known, is the jump that `begin_anew` makes."""
    return last_job % JOBS_ROUND == 0 and last_job - first_job >= JOBS_LOST_AT_MOST


def blobs_of(state: ClusterState) -> set[str]:
    """Returns the digests of all blobs that the state names."""
    found = blobs_of_code(state)
    for job in state.jobs.values():
        found.update(blobs_of_job(job))
    found.update(blobs_of_schedules(state))
    found.update(blobs_of_data_sets(state))
    found.discard("")
    return found


def blobs_of_code(state: ClusterState) -> set[str]:
    """Returns the digests of the blobs that the code log names."""
    found = {entry.blob for entry in state.code if entry.kind in ARCHIVE_KINDS}
    found.update(entry.requirements for entry in state.code if entry.requirements)
    found.update(digest for entry in state.code if entry.lock for digest in entry.lock.blobs)
    return found


def blobs_of_job(job: Job) -> Iterator[str]:
    """Yields the digests of the blobs that a job refers to. Some are empty strings, which the caller must skip."""
    if job.removed:
        yield from printed_blobs_of_job(job)
        return
    yield from blobs_of_spec(job.spec)
    for _, _, payload in job.chunks:
        yield payload.digest
    yield from job.done.blobs()
    if job.resumption is not None:
        yield from job.resumption.blobs()
    yield from _printed_by_past_attempts(job)


def printed_blobs_of_job(job: Job) -> Iterator[str]:
    """Yields the digests of the blobs with the output tails of a job's attempts. Some are empty strings."""
    yield from job.done.printed_blobs()
    yield from _printed_by_past_attempts(job)


def _printed_by_past_attempts(job: Job) -> Iterator[str]:
    """Yields the blob digest of the output tail of each attempt that was followed by another; empty if it has none."""
    for history in list(job.histories.values()):  # a copy: the caller may let others run meanwhile
        yield from (past.tail.digest if past.tail is not None else "" for past in history.attempts)


def blobs_of_schedules(state: ClusterState) -> Iterator[str]:
    """Yields the digests of the blobs that the schedules' future jobs need. Some may be empty strings."""
    for schedule in state.schedules.values():
        yield from blobs_of_spec(schedule.spec)


def blobs_of_data_sets(state: ClusterState) -> list[str]:
    """Returns the digests of the newest versions of the data sets."""
    return [data_set.tree.digest for data_set in state.data_sets.values()]


def blobs_of_spec(spec: JobSpec) -> Iterator[str]:
    """Yields the digests of the blobs that a spec refers to. An inline payload yields an empty string."""
    payloads = [spec.arguments, spec.function_pickle, spec.inputs, spec.stdin, *trees_of(spec)]
    if script := script_of(spec):
        payloads.append(script.text)
    if spec.project is not None:
        payloads += [spec.project.environment, spec.project.wheels]
    if spec.image is not None:
        yield from (layer.blob for layer in spec.image.layers)
    for payload in payloads:
        if payload is not None:
            yield payload.digest
