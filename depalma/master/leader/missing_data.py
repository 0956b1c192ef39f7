"""Decides what becomes of a task whose data its host could not get.

If a host that is away may have the data, the task waits for that host without further attempts. If every host has
answered and none has the data, the task fails, or goes on from another version if that data is its checkpoint.
A new leader finds out the same by one more attempt.
After a restore, a task also waits for as long as another version of its checkpoint may be found.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from depalma.common.blob_files.errors import Unreachable
from depalma.master.leader.checkpoint_search import CheckpointSearch
from depalma.master.leader.context import LeaderContext
from depalma.master.scheduler.pauses import ALL_TASKS, Pauses
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queries.data_names import DataName, data_name
from depalma.master.state.queue.eligibility import suits
from depalma.master.state.queue.gangs import checkpoint_owner, gang_of, positions_with
from depalma.model import Report
from depalma.model.api.quotes import ALL_QUOTES, NO_QUOTES, Quotes
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.data.digests import is_chunked, is_digest, where_it_may_be

#: A host evicts after a failed try, so the first ones prove nothing.
_PATIENCE_S = 4.0
_NAMED_HOSTS = 5


class _Wait(NamedTuple):
    """The tasks of one job that wait for one blob."""

    name: DataName
    positions: set[int]
    checkpoint_of: int | None  #: a task that was to resume from the blob


class MissingData:
    """The blobs for which tasks wait under one leader."""

    def __init__(self, context: LeaderContext, pauses: Pauses) -> None:
        self._context = context
        self._pauses = pauses
        self.search = CheckpointSearch(context, pauses)
        self._waits: dict[tuple[int, str], _Wait] = {}  #: by job and digest

    async def reviewed(self, job: Job, report: Report, available: dict[str, bool]) -> Report:
        """Returns the report of a task whose host could not get a blob, as it is to be recorded.

        If the blob exists, the task is tried again. If an absent host may have it, the task waits. Otherwise it fails.
        `available` caches the look-ups for the reports of one frame, since a frozen master delays each of them.
        """
        fault = report.fault
        if fault is None or fault.kind not in (faults.MISSING_BLOB, faults.UNPREPARED) or not is_digest(fault.blob):
            return report
        digest = fault.blob
        name = await self._name(job, report.task, digest)
        if name is None:
            return report
        if digest not in available:
            available[digest] = await self._may_be_available(digest)
        if _runs_again(job, report.task):
            return replace(report, fault=None)  # It runs again in any case, perhaps from another checkpoint.
        is_checkpoint = _resumes_from(job, report.task, digest)
        if is_checkpoint:
            self.search.note_missing(job, report.task, digest)
        if available[digest]:
            return replace(report, fault=replace(fault, kind=faults.UNPREPARED))
        words = name.words(ALL_QUOTES)
        if self._may_turn_up(digest, is_checkpoint):
            self._wait(job, report.task, digest, name)
            error = f"no master and no connected host has {words}"
            return replace(report, error=error, fault=Fault(faults.MISSING_BLOB, digest))
        kept = job.resumption.checkpoints.get(checkpoint_owner(job, report.task)) if job.resumption else None
        if is_checkpoint and kept and kept.current and len(kept.versions) > 1:
            error = f"the cluster has lost version {kept.current.number} of its checkpoint"
            return replace(report, error=error, fault=Fault(faults.LOST_VERSION, digest))
        error = f"the cluster has lost {words}; {name.remedy}, or restore a backup that has it"
        fault = Fault(faults.MISSING_BLOB, digest, is_final=True)
        return replace(report, outcome="failed", error=error, error_code="bad_inputs", fault=fault)

    def reason(self, job: int, quotes: Quotes = NO_QUOTES) -> str:
        """Returns what tasks of a job wait for, as the rest of a sentence about the job; empty if none waits."""
        if job in self.search.paused_jobs:
            return self.search.reason()
        for (waiting_job, digest), wait in self._waits.items():
            if waiting_job == job:
                absent = self._absent_hosts(digest)
                if not absent and wait.checkpoint_of is not None and self.search.may_find_more():
                    return self.search.reason()
                whereabouts = where_it_may_be(absent)
                return f"waits for {wait.name.words(quotes)}, which no connected machine has; {whereabouts}"
        return ""

    def end_waits(self) -> None:
        """Ends the pauses of tasks whose blob is back, is no longer needed, or is now known to be lost."""
        context = self._context
        for (job, digest), wait in list(self._waits.items()):
            has_ended = job not in context.state.jobs or context.state.jobs[job].is_final
            is_back = context.blobs.has(digest) or context.blobs.hosts.holders(digest)
            task = wait.checkpoint_of
            is_needed = not has_ended and (task is None or _resumes_from(context.state.jobs[job], task, digest))
            if not is_needed or is_back or not self._may_turn_up(digest, task is not None):
                del self._waits[job, digest]
                for position in wait.positions:
                    self._pauses.pause_task(job, position, until_s=-inf)

    async def _name(self, job: Job, index: int, digest: str) -> DataName | None:
        """Returns how to describe a blob of a task to its user; None if its next attempt will not need that blob."""
        context = self._context
        name = await context.compute(data_name(context.state, job, index, digest))
        if name is not None:
            return name
        if job.sources is not None:
            await context.blobs.referenced.refresh()
            if digest not in context.blobs.referenced.of_job(job.id):
                return None  # It is a table of results (task_inputs.py), or a result that was taken back.
        return DataName("the code or data that the task was sent with")

    async def _may_be_available(self, digest: str) -> bool:
        """Returns whether a master or a connected host has a blob; True also if too few masters answer to tell."""
        blobs = self._context.blobs
        try:
            return not await blobs.on_no_master({digest}) or bool(blobs.hosts.holders(digest))
        except Unreachable:
            return True

    def _may_turn_up(self, digest: str, is_checkpoint: bool) -> bool:
        """Returns whether waiting may help: an absent host may have the blob, or another checkpoint may be found."""
        return bool(self._absent_hosts(digest)) or (is_checkpoint and self.search.may_find_more())

    def _absent_hosts(self, digest: str) -> list[str]:
        """Returns the hosts that may have a blob and are not connected. Hosts pass on only chunked blobs."""
        return self._context.blobs.hosts.absent(digest) if is_chunked(digest) else []

    def _wait(self, job: Job, index: int, digest: str, name: DataName) -> None:
        """Pauses a task until `end_waits` releases it; all tasks of the job if they share the blob."""
        positions = (ALL_TASKS,) if name.is_shared else positions_with(job, index)
        wait = _Wait(name, set(), index if _resumes_from(job, index, digest) else None)
        self._waits.setdefault((job.id, digest), wait).positions.update(positions)
        for position in positions:
            self._pauses.pause_task(job.id, position, until_s=inf)


def _runs_again(job: Job, index: int) -> bool:
    """Returns whether a task is queued again whatever it reports, by request or with its gang."""
    is_requeued = bool(job.stop_reason(index, "moved"))
    gang = job.gangs.get(gang_of(job, index)) if job.gangs else None
    return is_requeued or bool(gang and gang.ending and gang.again)


def _resumes_from(job: Job, index: int, digest: str) -> bool:
    """Returns whether a blob is the checkpoint that a task would resume from."""
    return job.resumption is not None and digest in job.resumption.digests_for(checkpoint_owner(job, index))


class NoRoomRecord:
    """The hosts that have given tasks back to one leader for lack of disk space.

    It tells when the data of a task fits on no host, so that the task fails instead of being tried for ever.
    """

    def __init__(self) -> None:
        #: by job, by what was to be stored, by host: when it was first refused there
        self.by_job: dict[int, dict[str, dict[str, float]]] = {}

    def failure(self, job: Job, report: Report, name: str, hosts: Mapping[str, Host], now: float) -> Report | None:
        """Notes that host `name` had no disk space for a task. Returns a failure if no suitable host has any.

        A host that is down or drained may have the largest disk, so the job waits for it.
        """
        need = report.fault.blob if report.fault else ""
        refused_at = self.by_job.setdefault(job.id, {}).setdefault(need, {})
        if _is_running_tasks(hosts[name]):  # their files and data will make room
            refused_at.pop(name, None)
            return None
        refused_at.setdefault(name, now)
        if now - max(refused_at.values()) < _PATIENCE_S:
            return None
        suitable = sorted(host.name for host in hosts.values() if host.facts and suits(job.request, host))
        is_running = any(attempt.started_at is not None for attempt in job.running.values())
        if (is_running and not job.request.gang) or not refused_at.keys() >= set(suitable):
            return None
        tried = ", ".join(suitable[:_NAMED_HOSTS]) + (", …" if len(suitable) > _NAMED_HOSTS else "")
        error = f"its data fits on no host (tried: {tried}); on {name}: {report.error}"
        return replace(report, outcome="failed", error=error, error_code="bad_inputs")

    def note_success(self, job: int, name: str) -> None:
        """Forgets a host's refusals of a job: it may have room by now."""
        for refused_at in self.by_job.get(job, {}).values():
            refused_at.pop(name, None)


def _is_running_tasks(host: Host) -> bool:
    return any(attempt.started_at is not None for attempt in host.attempts.values())
