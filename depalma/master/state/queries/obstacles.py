"""Groups all hosts by the first thing that keeps a job's tasks away from each. [pure]"""

from __future__ import annotations

from collections.abc import Generator, Mapping

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.queries.fit_texts import OBSTACLES, fit_text, obstacle_of
from depalma.master.state.queries.never_starts import found_once
from depalma.master.state.queue.eligibility import fit_now, lasting_misfits, misfit
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.model.api.job_views import HostObstacle, Obstacle

_RANKS = {name: rank for rank, name in enumerate(OBSTACLES)}
_NAMED = 20
_HOST_STATES = {"owner": "in use by its owner", "kicked": "set aside"}


def public_reason(host: Host) -> str:
    """Returns the reason for a host's state that everybody may read. That of a lag may quote a command, so
    is hidden."""
    return "behind the code log" if host.shown_state in ("lagging", "kicked") else host.shown_reason


def why_unusable(request: ResourceRequest, host: Host) -> str:
    """Returns a clause on why a host of the right kind cannot take the request now."""
    if host.takes_work:
        return f"{host.name}: {fit_text(fit_now(request, host, host.slots), request, host)}"
    text = f"{host.name} is {_HOST_STATES.get(host.shown_state, host.shown_state)}"
    return f"{text} ({public_reason(host)})" if public_reason(host) else text


def closed_hosts_reason(state: ClusterState, request: ResourceRequest) -> str:
    """Returns why none of the hosts that suit a request takes it now, even if idle; empty if one does or none suits."""
    return found_once(state, _find_closed, request)


def _find_closed(hosts: list[Host], request: ResourceRequest) -> str:
    variants = request.variants
    if any(not misfit(each, host, host.slots) for host in hosts for each in variants):
        return ""
    suited = ((each, host) for host in hosts for each in variants if not lasting_misfits(each, host))
    return next((why_unusable(*pair) for pair in suited), "")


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
        way, fit = main, fit_now(main, host, slots + lent)
        name = obstacle_of(fit, way, host)
        for other in alternatives:
            other_fit = fit_now(other, host, slots + lent)
            if _RANKS[nearer := obstacle_of(other_fit, other, host)] < _RANKS[name]:
                way, fit, name = other, other_fit, nearer
        failed = failing.get(host.name, "") if failing and _RANKS[name] < _RANKS["failing"] else ""
        name = "failing" if failed else name
        counts[name] += 1
        if counts[name] <= _NAMED:
            others = f"; other programs leave room for {slots}" if name == "busy" and slots < host.slots else ""
            detail = fit_text(fit, way, host, lent)
            named[name].append(HostObstacle(host.name, failed or detail + others))
        yield
    return [Obstacle(name, text, counts[name], named[name]) for name, text in OBSTACLES.items() if counts[name]]
