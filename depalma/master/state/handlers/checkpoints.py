"""Makes versions of checkpoints, of single tasks and of gangs, and goes back from those that fail. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, CommitCheckpoint, LogCommandRejected
from depalma.master.state.handlers import rank_files
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_digest, range_problem
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue.gangs import checkpoint_owner, committing_members, gang_of
from depalma.master.state.resumption import MOST_WARNINGS, TaskCheckpoints
from depalma.master.state.task_states import SUCCEEDED
from depalma.model import Report
from depalma.model.data.checkpoints import (
    COMMIT,
    EXIT,
    INHERITED,
    INTERVAL,
    MAX_PENDING,
    SIGNAL,
    Checkpoint,
    CommitWarning,
)

_WARNING_CHARACTERS = 1000
_UNPAIRED_EXIT = CommitWarning(
    "gang",
    "what this task had saved before its exit was dropped, because another member of its gang committed nothing"
    " at its own exit",
)


@handler
def commit_checkpoint(state: ClusterState, command: CommitCheckpoint) -> Applied | LogCommandRejected:
    """Takes a checkpoint of a live attempt. It counts as soon as all members of the task's gang have one."""
    job_id, index, number = command.attempt
    checkpoint = command.checkpoint
    if not is_live(state, command):
        return LogCommandRejected("stale_attempt", f"attempt {number} of task {job_id}.{index} is over")
    job = state.jobs[job_id]
    owner = checkpoint_owner(job, index)
    if state.replays_before(7):  # Old rule: versions have no origin, and only rank 0 commits.
        if owner != index:
            return LogCommandRejected("bad_field", "in a job over several hosts, only rank 0 commits checkpoints")
    elif not checkpoint.origin:  # An agent of 0.6 has made it, and a log or an unsent report has kept it.
        checkpoint = replace(checkpoint, origin=EXIT if checkpoint.at_exit else COMMIT)
    if wrong := _problem(checkpoint, may_be_empty=owner != index):
        return wrong
    of_job = job.ensure_resumption().checkpoints
    own = of_job.setdefault(owner, TaskCheckpoints())
    if index in job.running and job.running[index].fence < own.fence:
        return LogCommandRejected(
            "stale_attempt", "the task starts again from a version that was found after a restore"
        )
    if own.fence != command.fence:
        own.earlier_warnings = own.warnings_before(command.fence)
        if own.has_unpaired_exit and not state.replays_before(6):  # Old rule: no warning outlasts its attempt.
            own.earlier_warnings += (_UNPAIRED_EXIT,)
        own.fence, own.last_taken_ns, own.pending = command.fence, -1, []
        own.ranks, own.commits, own.turns, own.made = {}, 0, {}, {}
    if owner != index:
        if wrong := rank_files.take(own, index - owner, checkpoint):
            return wrong
        rank_files.make_versions(job, owner, command.at, number)
        state.changes.jobs.add(job_id)
        return Applied(None, state.version)
    if checkpoint.origin == SIGNAL and own.has_planned_version:  # An agent that has restarted does not know that.
        return Applied(None, state.version)
    if command.fence == own.failed_fence and checkpoint.origin != COMMIT:
        return Applied(None, state.version)  # The rest of a gang that has gone back would bring the bad files again.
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
    if job.spec.hosts and checkpoint.origin:
        rank_files.note_turn(own, checkpoint)
        rank_files.make_versions(job, owner, command.at, number)
    elif len(committed) == len(gang):
        # Old rule: a version does not name its attempt.
        _make_version(committed, command.at, None if state.replays_before(5) else number)
    state.changes.jobs.add(job_id)
    return Applied(None, state.version)


def _problem(checkpoint: Checkpoint, *, may_be_empty: bool) -> LogCommandRejected | None:
    """Refuses a malformed checkpoint. Only that of a rank other than 0 may be without an archive."""
    if checkpoint.origin not in ("", COMMIT, EXIT, INTERVAL, SIGNAL):
        return LogCommandRejected("bad_field", "origin: no version comes about in this way")
    for files in checkpoint.archives:
        is_empty = not files.digest and (may_be_empty or files.rank > 0)
        wrong = None if is_empty else bad_digest("digest", files.digest)
        if wrong := wrong or range_problem("size_bytes", files.size_bytes, 0, 1 << 50):
            return wrong
    return None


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


def way_back(job: Job, attempt: Attempt, report: Report) -> int | None:
    """Returns the version to go back to after a failure, at no cost in retries; 0 is the start, and None is no way."""
    kept = _kept_for(job, report.task)
    # A limit, a fault of the host or a refused save says nothing about the version that the attempt has got.
    has_other_cause = report.error_code not in ("", "bad_inputs") or report.fault or report.checkpoint_problem
    if kept is None or has_other_cause or not job.spec.restartable or job.is_cancelled(report.task):
        return None
    return kept.way_back(attempt.fence)


def go_back(job: Job, attempt: Attempt, report: Report, number: int) -> Report:
    """Has a task and its gang go back to a version, unless another member has ended the gang already.

    Returns the report with an error that says so.
    """
    if job.gangs and job.gangs[gang_of(job, report.task)].ending:
        return report
    of_job = job.ensure_resumption().checkpoints
    for member in committing_members(job, report.task):
        if member in of_job:
            of_job[member].go_back(number, attempt.fence)
    target = f"to version {number} of its checkpoint" if number else "to its start, since its checkpoint may be damaged"
    return replace(report, error=f"{report.error.rstrip()}; the task goes back {target}", exception=None)


def drop_lost_version(job: Job, index: int, digest: str) -> None:
    """Has a task and its gang forget the version that they were to resume from, if this lost archive belongs to it."""
    kept = _kept_for(job, index)
    if kept is not None and kept.current is not None and digest in kept.current.digests:
        number, of_job = kept.current.number, job.ensure_resumption().checkpoints
        for member in committing_members(job, index):
            if member in of_job:
                of_job[member].drop(number)


def settle(job: Job, index: int, code: int) -> None:
    """Settles the versions of a task that has gone back, now that it has ended with this code.

    After a success, the newer versions were indeed bad. After anything else, a `retry` gets the newest again.
    """
    kept = job.resumption.checkpoints.get(index) if job.resumption else None
    if kept is None or not kept.returns:
        return
    kept.returns = {}
    if code != SUCCEEDED:
        kept.keep(kept.newest, kept.versions)
    else:
        good = kept.current.number if kept.current else 0
        kept.keep(kept.current, [version for version in kept.versions if version.number < good])


def with_versions_of_source(state: ClusterState, job: Job, report: Report) -> Report:
    """Adds a hint to the failure of a task that has no version but that of another job, and so never goes back."""
    kept = _kept_for(job, report.task)
    if kept is None or kept.current is None or kept.current.origin != INHERITED or kept.source is None:
        return report
    source_id, index = kept.source
    of_source = _kept_for(state.jobs[source_id], index) if source_id in state.jobs else None
    older = [one for one in of_source.versions if one.number < kept.current.number] if of_source else []
    if not older:
        return report
    names = " and ".join(f"version {version.number} ({version.origin})" for version in older)
    text = (
        f"it started from version {kept.current.number} of task {source_id}.{index}, which also has {names}: "
        f"depalmactl result {source_id}.{index} --checkpoint-version {older[0].number}"
    )
    return replace(report, warnings=(*report.warnings, text))


def _kept_for(job: Job, index: int) -> TaskCheckpoints | None:
    return job.resumption.checkpoints.get(checkpoint_owner(job, index)) if job.resumption else None
