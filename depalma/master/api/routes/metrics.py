"""/metrics: this master's own metrics in the text format of Prometheus."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import accumulate

from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api
from depalma.master.api.event_loop_lag import BOUNDS_S, EventLoopLag
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.views.gpus import gpu_metrics
from depalma.model.api.views import BackupView


async def metrics(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the metrics of this master, in the text format of Prometheus."""
    services = api.services
    rates = services.rates
    replica, state = services.replica, api.state
    await api.totals.refresh(state)
    lines: list[str] = []
    _add(lines, "depalma_leader", "gauge", "1 if this master leads", int(replica.is_leader))
    _add(lines, "depalma_term", "gauge", "Newest term seen", replica.term)
    _add(lines, "depalma_commit_index", "gauge", "Last log index that a majority has", replica.commit_index)
    _add(lines, "depalma_applied_index", "gauge", "Last log index in the state", replica.applied_index)
    refused = replica.refused_connections()
    _add_many(lines, "depalma_raft_refused_total", "counter", "Connections refused by the Raft port", "reason", refused)
    refused = services.refused_requests()
    _add_many(lines, "depalma_api_refused_total", "counter", "Connections refused by the API's port", "reason", refused)
    left = round(replica.certificate_seconds_left())
    _add(lines, "depalma_raft_certificate_seconds_left", "gauge", "Until this master's certificate ends", left)
    _add(lines, "depalma_state_version", "gauge", "Commands applied", state.version)
    _add(lines, "depalma_code_index", "gauge", "Newest entry of the code log", state.code_index)
    _add_many(lines, "depalma_jobs", "gauge", "Jobs by state", "state", api.totals.jobs)
    _add_many(lines, "depalma_tasks", "gauge", "Tasks by state", "state", api.totals.tasks)
    hosts: Counter[str] = Counter(host.shown_state for host in state.hosts.values())
    _add_many(lines, "depalma_hosts", "gauge", "Hosts by state", "state", hosts)
    _add_health(lines, api)
    webhooks = state.webhooks
    waiting = {name: webhooks.undelivered(name) for name in webhooks.by_name}
    _add_many(lines, "depalma_webhook_waiting", "gauge", "Messages that wait to be delivered", "webhook", waiting)
    failing = {name: int(bool(webhook.error)) for name, webhook in webhooks.by_name.items()}
    _add_many(lines, "depalma_webhook_failing", "gauge", "1 if the last delivery failed", "webhook", failing)
    _add(lines, "depalma_tasks_finished_total", "counter", "Tasks reported to this leader", rates.finished_total)
    _add(lines, "depalma_tasks_submitted_total", "counter", "Tasks submitted here", rates.submitted_total)
    archive = services.archive.status()
    _add(lines, "depalma_archive_jobs", "gauge", "Finished jobs in this master's archive", archive.jobs)
    _add(lines, "depalma_archive_bytes", "gauge", "Size of this master's archive", archive.size_bytes)
    _add(lines, "depalma_archive_missing", "gauge", "Finished jobs that no archive has", archive.missing)
    _add(lines, "depalma_archive_paused", "gauge", "1 if the archive cannot be used", int(bool(archive.problem)))
    _add_backups(lines, services.backup_view())
    _add(lines, "depalma_result_streams", "gauge", "Open result streams", len(api.streams))
    _add(lines, "depalma_loop_stall_seconds_max", "gauge", "Longest time that the event loop was blocked, last minute",
         round(services.event_loop_lag.worst_s(), 4))  # fmt: skip
    _add_stalls(lines, services.event_loop_lag)
    requests = {str(status): number for status, number in sorted(api.requests.items())}
    _add_many(lines, "depalma_http_requests_total", "counter", "Requests by status", "status", requests)
    lines += await in_slices(gpu_metrics(api))
    headers = {"Content-Type": "text/plain; version=0.0.4; charset=utf-8"}
    return web.Response(body="".join(lines).encode(), headers=headers)


def _add(lines: list[str], name: str, kind: str, help_text: str, value: float) -> None:
    """Appends a metric with one value to `lines`, in the text format of Prometheus."""
    lines.append(f"# HELP {name} {help_text}\n# TYPE {name} {kind}\n{name} {value}\n")


def _add_many(lines: list[str], name: str, kind: str, help_text: str, label: str, values: Mapping[str, int]) -> None:
    """Appends a metric with one series for each value of a label to `lines`, in the text format of Prometheus."""
    lines.append(f"# HELP {name} {help_text}\n# TYPE {name} {kind}\n")
    lines.extend(f'{name}{{{label}="{key}"}} {value}\n' for key, value in values.items())


def _add_health(lines: list[str], api: Api) -> None:
    """Appends the Prometheus metrics of failing health checks, and of task failures that were blamed on hosts."""
    hosts, sessions = api.state.hosts, api.services.sessions
    unhealthy = {(name, host.failed_check) for name, host in hosts.items() if host.failed_check}
    problems = {(name, problem.check) for name in hosts for problem in sessions.health.problems_of(name)}
    for name, help_text, found in (
        ("depalma_host_unhealthy", "1 if a host gets no work because a check fails", unhealthy),
        ("depalma_host_problem", "1 for each check that this leader knows to fail on a host", problems),
    ):
        lines.append(f"# HELP {name} {help_text}\n# TYPE {name} gauge\n")
        lines.extend(f'{name}{{host="{host}",check="{check}"}} 1\n' for host, check in sorted(found))
    total = sessions.review.not_counted_total
    _add(lines, "depalma_attempts_not_counted_total", "counter", "Failures that this leader blamed on hosts", total)


def _add_backups(lines: list[str], backup: BackupView) -> None:
    """Appends the Prometheus metrics of this master's backup and of its copy elsewhere: age, failure, gaps."""
    places = [("own", backup.age_s, backup.problem)]
    places += [("copy", backup.copy_age_s, backup.copy_problem)] if backup.copy_to else []
    ages = {place: int(age_s) for place, age_s, _ in places if age_s is not None}
    _add_many(lines, "depalma_backup_age_seconds", "gauge", "Age of the newest saved snapshot", "place", ages)
    failing = {place: int(bool(problem)) for place, _, problem in places}
    _add_many(lines, "depalma_backup_failing", "gauge", "1 if the last backup had a problem", "place", failing)
    gaps = {"own": backup.gap, "copy": backup.copy_gap}
    lacking = {place: gap.blobs if (gap := gaps[place]) else 0 for place in failing}
    _add_many(lines, "depalma_backup_lacking_blobs", "gauge", "Blobs that the newest backup lacks", "place", lacking)


def _add_stalls(lines: list[str], lag: EventLoopLag) -> None:
    """Appends the Prometheus histogram of how long the event loop was blocked."""
    name = "depalma_loop_stall_seconds"
    lines.append(f"# HELP {name} How long the event loop was blocked\n# TYPE {name} histogram\n")
    for bound, count in zip((*map(str, BOUNDS_S), "+Inf"), accumulate(lag.counts), strict=True):
        lines.append(f'{name}_bucket{{le="{bound}"}} {count}\n')
    lines.append(f"{name}_sum {lag.total_s:.4f}\n{name}_count {sum(lag.counts)}\n")


ROUTES = (
    Route(
        "GET", "/metrics", Permission.VIEW, metrics, Mode.LOCAL, "Prometheus metrics of this master", media="text/plain"
    ),
)
