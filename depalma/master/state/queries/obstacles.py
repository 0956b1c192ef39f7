"""Groups all hosts by the first thing that keeps a job's tasks away from each. [pure]

Whether a host fits is decided by `eligibility.misfit`, as for the dispatcher; here the cause only gets its name.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.queries.placement_reasons import fit_of
from depalma.master.state.queue.eligibility import can_install, may_start, misfit
from depalma.master.state.queue.label_constraints import broken
from depalma.master.state.queue.resource_requests import GPUS, MEMORY, ResourceRequest
from depalma.model.api.job_views import HostObstacle, Obstacle

#: Those that pass by themselves come first.
OBSTACLES = {
    "free": "fit, and have room now",
    "busy": "fit, but their CPUs are in use",
    "taken": "fit, but their memory, GPUs or resources are in use",
    "environment": "have room, but not the job's environment yet",
    "failing": "have just failed its tasks",
    "unhealthy": "are unhealthy",
    "owner": "are used by their owners",
    "code": "do not have the job's code yet",
    "release": "run an agent of the previous release",
    "namespaces": "deny the user namespaces that images need",
    "sandbox": "have no sandbox, which jobs of personal tokens need",
    "seal": "cannot seal tasks with --reuse, for want of Landlock",
    "drained": "are draining or drained",
    "down": "are not connected",
    "driver": "have a GPU driver that the job's image does not accept",
    "slots": "offer too few CPUs",
    "memory": "have too little memory",
    "gpus": "have too few suitable GPUs",
    "resource": "lack a resource",
    "label": "do not have the labels",
    "group": "are not in the group",
    "directory": "do not share the job's directory",
    "host": "are not the host that was asked for",
    "other": "do not fit",
}
_RANKS = {name: rank for rank, name in enumerate(OBSTACLES)}
_OF_STATE = {"owner": "owner", "kicked": "code", "draining": "drained", "drained": "drained"}
_NAMED = 20
_BEHIND = "behind the code log"


def public_reason(host: Host) -> str:
    """Returns the reason for a host's state that everybody may read. That of a lag may quote a command, so
    is hidden."""
    return _BEHIND if host.shown_state in ("lagging", "kicked") else host.shown_reason


def obstacles(
    state: ClusterState, request: ResourceRequest, reduced: Mapping[str, int], failing: Mapping[str, str] | None = None
) -> Generator[None, None, list[Obstacle]]:
    """Groups all hosts by the first obstacle that keeps the request from each. Yields between hosts.

    Each host is judged by the alternative that comes nearest. `reduced` has the usable slots of hosts that other
    programs keep busy. `failing` says, by host, why the job is paused there.
    """
    counts = dict.fromkeys(OBSTACLES, 0)
    named: dict[str, list[HostObstacle]] = {name: [] for name in OBSTACLES}
    lending = {task.host for task in state.nested.waiting(state.jobs, state.hosts)}
    main, *alternatives = request.variants
    for host in list(state.hosts.values()):
        slots = reduced.get(host.name, host.slots)
        lent = state.nested.lent_slots(state.jobs, host) if host.name in lending else 0
        name, way = _first(main, host, slots + lent), main
        for other in alternatives:
            if _RANKS[nearer := _first(other, host, slots + lent)] < _RANKS[name]:
                name, way = nearer, other
        failed = failing.get(host.name, "") if failing and _RANKS[name] < _RANKS["failing"] else ""
        name = "failing" if failed else name
        counts[name] += 1
        if counts[name] <= _NAMED:
            others = f"; other programs leave room for {slots}" if name == "busy" and slots < host.slots else ""
            detail = _BEHIND if host.lag is not None and host.lag.kicked else fit_of(way, host, lent)
            named[name].append(HostObstacle(host.name, failed or detail + others))
        yield
    return [Obstacle(name, text, counts[name], named[name]) for name, text in OBSTACLES.items() if counts[name]]


def _first(request: ResourceRequest, host: Host, slots: float) -> str:
    """Returns the key in `OBSTACLES` of the first thing that keeps the request from the host; `free` if
    nothing does."""
    if not misfit(request, host, host.slots):
        if not host.has_room(request, host.taken):
            return "taken"
        if host.used and slots - host.used < request.slots:
            return "busy"
        return "free" if may_start(request, host, host.slots) else "environment"
    if request.on_host and request.on_host != host.name:
        return "host"
    if not request.allows(host.name):
        return "directory"
    if request.group and request.group not in host.groups:
        return "group"
    if broken(request.labels, host.labels):
        return "label"
    if request.is_personal and host.refuses_personal_jobs:
        return "sandbox"
    if host.cannot_seal(request):
        return "seal"
    if not host.takes_work:
        return "unhealthy" if host.failed_check else _OF_STATE.get(host.shown_state, "down")
    if host.is_outdated:
        return "release"
    if not can_install(request, host):
        return "namespaces"
    if host.code_index < request.code_index:
        return "code"
    if host.slots < request.slots:
        return "slots"
    lacking = next((name for name, number in request.needs if host.free(request, name, {}) < number), "")
    if lacking == GPUS and host.driver_mismatch(request):
        return "driver"
    return {MEMORY: "memory", GPUS: "gpus", "": "other"}.get(lacking, "resource")
