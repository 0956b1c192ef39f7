"""Finds out that the data of a task fits on no host, so that it fails instead of being tried for ever. [pure]"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from depalma.model import Report
from depalma.state.hosts import Host
from depalma.state.jobs import Job
from depalma.state.queue.eligibility import suits

#: A host evicts after a failed try, so the first ones prove nothing.
PATIENCE_S = 4.0
_NAMED_HOSTS = 5


class NoRoomRecord:
    """The hosts that have given tasks back to one leader for lack of disk space."""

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
        if now - max(refused_at.values()) < PATIENCE_S:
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
