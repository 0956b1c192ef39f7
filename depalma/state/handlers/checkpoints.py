"""Commits checkpoints, of single tasks and of gangs. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.model import Report
from depalma.model.checkpoints import MAX_PENDING, CommitWarning
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, CommitCheckpoint, LogCommandRejected
from depalma.state.handlers.validation import bad_digest, range_problem
from depalma.state.jobs import Attempt, Job
from depalma.state.queue.gangs import checkpoint_owner, committing_members, gang_of
from depalma.state.resumption import MOST_WARNINGS, TaskCheckpoints

_WARNING_CHARACTERS = 1000
_UNPAIRED_EXIT = CommitWarning(
    "gang",
    "what this task had saved before its exit was dropped, because another member of its gang committed nothing"
    " at its own exit",
)


def commit_checkpoint(state: ClusterState, command: CommitCheckpoint) -> Applied | LogCommandRejected:
    """Takes a checkpoint of a live attempt. It counts as soon as all members of the task's gang have one."""
    job_id, index, number = command.attempt
    checkpoint = command.checkpoint
    if not is_live(state, command):
        return LogCommandRejected("stale_attempt", f"attempt {number} of task {job_id}.{index} is over")
    wrong = bad_digest("digest", checkpoint.digest) or range_problem("size_bytes", checkpoint.size_bytes, 0, 1 << 50)
    if wrong:
        return wrong
    job = state.jobs[job_id]
    if checkpoint_owner(job, index) != index:
        return LogCommandRejected("bad_field", "in a job over several hosts, only rank 0 commits checkpoints")
    of_job = job.ensure_resumption().checkpoints
    own = of_job.setdefault(index, TaskCheckpoints())
    if index in job.running and job.running[index].fence < own.fence:
        return LogCommandRejected(
            "stale_attempt", "the task starts again from a version that was found after a restore"
        )
    if own.fence != command.fence:
        own.earlier_warnings = own.warnings_before(command.fence)
        if own.has_unpaired_exit and not state.replays_before(6):  # Old rule: no warning outlasts its attempt.
            own.earlier_warnings += (_UNPAIRED_EXIT,)
        own.fence, own.last_taken_ns, own.pending = command.fence, -1, []
    if checkpoint.taken_ns >= own.last_taken_ns and not state.replays_before(6):  # Old rule: no warning is kept.
        own.warnings = tuple(
            replace(one, text=one.text[:_WARNING_CHARACTERS]) for one in command.warnings[:MOST_WARNINGS]
        )
    if checkpoint.taken_ns <= own.last_taken_ns:
        return Applied(None, state.version)  # a repeat, which may even have been overtaken by a newer checkpoint
    if len(own.pending) >= MAX_PENDING and not checkpoint.at_exit:
        why = f"its last {MAX_PENDING} checkpoints do not count yet: every member of a gang has to commit each of them"
        return LogCommandRejected("too_many", why)
    own.last_taken_ns = checkpoint.taken_ns
    own.pending.append(checkpoint)
    # The members of a gang are assigned by one command, so they have the same fence.
    gang = [of_job.get(member) for member in committing_members(job, index)]
    committed = [each for each in gang if each is not None and each.fence == command.fence and each.pending]
    if len(committed) == len(gang):
        # Old rule: a version does not name its attempt.
        _make_version(committed, command.at, None if state.replays_before(5) else number)
    state.changes.jobs.add(job_id)
    return Applied(None, state.version)


def is_live(state: ClusterState, command: CommitCheckpoint) -> bool:
    """Returns whether the attempt that sent a checkpoint is still live on its host, with the same fence."""
    host = state.hosts.get(command.host)
    attempt = host.attempts.get(command.attempt) if host is not None else None
    return attempt is not None and attempt.fence == command.fence


def _make_version(gang: list[TaskCheckpoints], at: float, attempt: int | None) -> None:
    """Makes a version of what all members left at their exits, or else of the oldest pending commit of each.

    The two kinds are never mixed: a member that has exited is further on than one that committed while it ran.
    """
    if all(member.pending[-1].at_exit for member in gang):
        for member in gang:
            member.add(member.pending[-1], at, left_by=attempt)
            member.pending.clear()
    elif not any(member.pending[0].at_exit for member in gang):
        for member in gang:
            member.add(member.pending.pop(0), at, left_by=None if attempt is None else 0)


def with_earlier_warnings(job: Job, attempt: Attempt, report: Report) -> Report:
    """Adds the warnings about the versions that an attempt has built on, since users read only the last report."""
    kept = job.resumption.checkpoints.get(report.task) if job.resumption else None
    texts = [warning.text for warning in kept.warnings_before(attempt.fence)] if kept else []
    earlier = [f"in an earlier attempt: {text}" for text in texts if text not in report.warnings]
    return replace(report, warnings=(*earlier, *report.warnings)) if earlier else report


def with_earlier_refusal(job: Job, attempt: Attempt, report: Report) -> Report:
    """Adds a warning about the latest of a task's earlier attempts whose last state was not committed."""
    kept = job.resumption.checkpoints.get(report.task) if job.resumption else None
    if kept is not None and kept.fence != attempt.fence and kept.has_unpaired_exit:
        report = replace(report, warnings=(f"in an earlier attempt: {_UNPAIRED_EXIT.text}", *report.warnings))
    history = job.histories.get(report.task - job.first)
    for past in reversed(history.attempts if history is not None else []):
        if problem := past.checkpoint_problem:
            text = f"what attempt {past.number} had written since its last commit was dropped: {problem}"
            return replace(report, warnings=(text, *report.warnings))
    return report


def note_failure(job: Job, index: int, attempt: Attempt, report: Report) -> None:
    """Counts a failed attempt against the checkpoint that it began with, for all committing members of its gang."""
    if report.error_code not in ("", "bad_inputs", "host_mismatch"):
        return  # A limit has ended the attempt, which says nothing about its checkpoint.
    if job.gangs and job.gangs[gang_of(job, index)].ending:
        return  # The failure of another member has ended this one, and was counted already.
    of_job = job.ensure_resumption().checkpoints
    for member in committing_members(job, index):
        if member in of_job:
            of_job[member].note_failure(attempt.fence)
