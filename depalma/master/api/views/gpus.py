"""/v1/gpus: which GPUs are free, and who has the others; and the same for Prometheus."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Generator
from typing import get_args

from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api
from depalma.master.api.request_parsing import query_choice
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.hosts import find_host
from depalma.master.api.views.parameters import page_of, text_of
from depalma.master.leader.hidden_gpus import hides_gpus
from depalma.master.state.hosts import Host
from depalma.master.state.queries.gpus import GpuStatus, gpu_view, statuses
from depalma.model.machines.gpus import MAX_NAME, CardFilter, GpuPage, GpuState, GpuView

_GAUGES = {
    "depalma_gpus": "GPUs by state",
    "depalma_gpu_busy_ratio": "Utilization of a GPU by all programs",
    "depalma_gpu_memory_used_bytes": "Memory of a GPU that all programs use",
    "depalma_gpu_memory_bytes": "Memory of a GPU",
    "depalma_user_gpus_held": "GPUs that the tasks of a user hold",
    "depalma_user_gpus_busy": "Utilization of GPUs by the tasks of a user, summed",
    "depalma_user_gpu_memory_bytes": "GPU memory that the tasks of a user use",
}
_LABEL_ESCAPES = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


def _statuses(api: Api, hosts: list[Host]) -> Generator[None, None, list[GpuStatus]]:
    """Returns the status of every GPU of these hosts, and yields after each host so that it can run in slices."""
    with_gpus = sorted((host for host in hosts if host.cards or host.gpu_count), key=lambda host: host.name)
    offers = api.services.free_capacity() if with_gpus and api.leads else {}
    found: list[GpuStatus] = []
    for host in with_gpus:
        problems = api.services.sessions.health.problems_of(host.name)
        problem = next((each.text for each in problems if each.check == "gpu"), "")
        busy = offers[host.name].closed_gpus(host.taken) if host.name in offers else ()
        found += statuses(api.state, host, busy, problem)
        yield
    return found


def _view(api: Api, status: GpuStatus) -> GpuView:
    return gpu_view(api.state, status, api.services.sessions.load_of(status.host.name))


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the GPUs, each with its state and the tasks that hold it."""
    page, state = page_of(request), query_choice(request, "state", get_args(GpuState))
    host, model = text_of(request.query, "host"), text_of(request.query, "model")[:MAX_NAME]
    found = await in_slices(_statuses(api, [find_host(api, host)] if host else list(api.state.hosts.values())))
    if model:
        found = [each for each in found if each.card.model and CardFilter(model).accepts(each.card)]
    states: Counter[str] = Counter(each.state for each in found)
    if state:
        found = [each for each in found if each.state == state]
    answer = GpuPage(
        gpus=[_view(api, each) for each in found[page]],
        total=len(found),
        offset=page.start,
        states={name: states[name] for name in get_args(GpuState) if states[name]},
        hides_gpus=hides_gpus(api.services.config.settings, api.state),
    )
    return api.reply(request, answer)


def gpu_metrics(api: Api) -> Generator[None, None, list[str]]:
    """Returns lines for /metrics. Use is summed by user: a series for each task would grow without bound."""
    series: dict[str, dict[str, float]] = {name: defaultdict(float) for name in _GAUGES}

    def add(name: str, labels: str, value: float | None, unit: float = 1) -> None:
        if value is not None:
            series[name][labels] += value / unit

    for status in (yield from _statuses(api, list(api.state.hosts.values()))):
        view = _view(api, status)
        card = f'host="{view.host}",gpu="{view.number}",model="{view.model.translate(_LABEL_ESCAPES)}"'
        add("depalma_gpus", f'state="{view.state}"', 1)
        add("depalma_gpu_busy_ratio", card, view.busy_percent, 100)
        add("depalma_gpu_memory_used_bytes", card, view.memory_used_bytes)
        add("depalma_gpu_memory_bytes", card, view.memory_bytes or None)
        for holder in view.holders:
            user = f'user="{holder.user.translate(_LABEL_ESCAPES)}"'
            add("depalma_user_gpus_held", user, holder.share)
            add("depalma_user_gpus_busy", user, holder.busy_percent, 100)
            add("depalma_user_gpu_memory_bytes", user, holder.memory_bytes)
        yield
    lines = []
    for name, help_text in _GAUGES.items():
        lines.append(f"# HELP {name} {help_text}\n# TYPE {name} gauge\n")
        lines += [f"{name}{{{labels}}} {value:.15g}\n" for labels, value in series[name].items()]
        yield
    return lines


ROUTES = (
    Route("GET", "/v1/gpus", Permission.VIEW, listing, Mode.READ, "List the GPUs, and the tasks that have them",
          query=READ_QUERY | {"host", "model", "state", "offset", "limit"}, returns=GpuPage),
)  # fmt: skip
