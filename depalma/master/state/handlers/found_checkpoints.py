"""Gives tasks the checkpoints that were found after a restore. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AdoptCheckpoints, Applied, LogCommandRejected
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_digest, range_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.gangs import committing_members, positions_with
from depalma.master.state.queue.inherited_checkpoints import NoCheckpoint, as_inherited, versions_for
from depalma.master.state.resumption import KEPT_VERSIONS, TaskCheckpoints, Version
from depalma.master.state.stop_orders import order_to_stop
from depalma.master.state.task_states import SUCCEEDED
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.data.checkpoints import CommitNote

_LARGEST_NUMBER = 1 << 50


@handler
def adopt_checkpoints(state: ClusterState, command: AdoptCheckpoints) -> Applied | LogCommandRejected:
    """Replaces the checkpoints of a task and its gang by those found after a restore, and restarts running attempts."""
    job = state.jobs.get(command.job)
    if job is None:
        return no_such_job(command.job)
    if wrong := _problem(job, command):
        return wrong
    resumption, inherited = job.ensure_resumption(), _inheritance(state, job, command.task)
    for rank, member in enumerate(committing_members(job, command.task)):
        notes = [version[rank] for version in command.versions]
        current, *others = map(_noted_version, notes)
        warnings = resumption.checkpoints.get(member, TaskCheckpoints()).all_warnings
        # This fence is above that of every live attempt, whose commits would bury the adopted version.
        resumption.checkpoints[member] = TaskCheckpoints(fence=state.version, earlier_warnings=warnings)
        resumption.checkpoints[member].keep(current, others)
    _go_on(state, job, command.task, command.at)
    for (heir, index), found in _inheritance(state, job, command.task).items():
        _pass_on(state, state.jobs[heir], index, inherited.get((heir, index)), found, command.at)
    return Applied(None, state.version)


def _noted_version(note: CommitNote) -> Version:
    archive = note.digest, note.size_bytes
    return Version(note.version, *archive, note.committed_at, note.fence, None, note.origin, note.values, note.ranks)


def _go_on(state: ClusterState, job: Job, task: int, at: float) -> None:
    """Marks the running attempts of a task and its gang for requeuing, so that they resume from the adopted
    checkpoint."""
    number = job.checkpoint_number(task)
    reason = f"it goes on from version {number} of its checkpoint, which was found after a restore"
    indices = [index for index in _running(job, task) if not job.is_cancelled(index)]
    order_to_stop(state, job, indices, StopOrder("moved", reason))
    state.events.add("job.checkpoint_found", at, job=job.id, detail={"task": task, "version": number})
    state.changes.jobs.add(job.id)


def _inheritance(state: ClusterState, source: Job, task: int) -> dict[tuple[int, int], Version]:
    """Returns the checkpoints of `source` that other jobs (`--checkpoint DIR=job:N`) would start from now.

    The keys are the job and the task of each heir. The result is empty unless `task` has ended.
    """
    found = {}
    for heir in state.jobs.values() if end_of(source, task) else ():
        for dependency in heir.spec.after:
            if dependency.checkpoint and dependency.job == source.id:
                try:
                    versions = versions_for(heir.spec, dependency, source)
                except NoCheckpoint:
                    continue
                for index, version in versions.items():
                    found[heir.id, index] = replace(version, left_by=0)
    return found


def _pass_on(state: ClusterState, heir: Job, index: int, inherited: Version | None, found: Version, at: float) -> None:
    """Gives the adopted checkpoint to a job that inherited an older version from the same attempt, because the restore
    had ended that attempt while it in fact ran on.
    """
    if inherited is None or heir.resumption is None or found.fence != inherited.fence:
        return
    kept = heir.resumption.checkpoints.get(index)
    if kept and kept.source:
        inherited, found = as_inherited(inherited), as_inherited(found)
    if kept and kept.newest == inherited and found.number > inherited.number and can_adopt(heir, index):
        heir.resumption.checkpoints[index] = TaskCheckpoints(
            found, fence=state.version, earlier_warnings=kept.all_warnings, source=kept.source
        )
        _go_on(state, heir, index, at)


def can_adopt(job: Job, index: int) -> bool:
    """Returns whether a task may ever begin from another checkpoint. One that has failed can be retried."""
    has_succeeded = any(job.states[position] == SUCCEEDED for position in positions_with(job, index))
    return not (job.removed or has_succeeded) and (job.spec.restartable or not _running(job, index))


def _running(job: Job, index: int) -> list[int]:
    """Returns the indices of those tasks that are on hosts, among a task and the rest of its gang."""
    return [job.first + position for position in positions_with(job, index) if job.first + position in job.running]


def _problem(job: Job, command: AdoptCheckpoints) -> LogCommandRejected | None:
    """Refuses checkpoints that were found after a restore if they are malformed, or the task has gone on meanwhile."""
    if not job.has(command.task):
        return LogCommandRejected("bad_field", job.no_such_task(command.task))
    if not can_adopt(job, command.task) or job.checkpoint_number(command.task) != command.replaces:
        return LogCommandRejected("stale_attempt", f"task {job.id}.{command.task} has gone on meanwhile")
    for version in command.versions:
        if [note.task for note in version] != committing_members(job, command.task):
            return LogCommandRejected("bad_field", "a version needs one archive of each task that commits to it")
        for note in version:
            if wrong := (
                bad_digest("digest", note.digest)
                or range_problem("version", note.version, 1, _LARGEST_NUMBER)
                or range_problem("size_bytes", note.size_bytes, 0, _LARGEST_NUMBER)
                or range_problem("committed_at", note.committed_at, 0, _LARGEST_NUMBER)
            ):
                return wrong
    return range_problem("the number of versions", len(command.versions), 1, KEPT_VERSIONS)
