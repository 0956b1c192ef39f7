"""Decides which hosts may run which tasks. [pure]

The conditions stand only in `misfit`. The dispatcher, the state's refusals, the forecast and `why` all ask it, and
`queries/fit_texts.py` puts its answer into words.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal

from depalma.master.state.hosts import Host
from depalma.master.state.queue.label_constraints import broken
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.model.software.environments import is_image

#: Why a host could not run a task even if nothing else ran there.
Misfit = Literal[
    "host", "directory", "group", "label", "sandbox", "seal", "python", "state", "release", "namespaces", "code",
    "slots", "needs",
]  # fmt: skip
#: Whether a task can start on a host now ("free"), or why not.
Fit = Misfit | Literal["taken", "busy", "environment", "free"]

#: The versions of a host's Python and of its agent.
SOFTWARE: frozenset[Misfit] = frozenset(("python", "release"))
#: These say nothing of a host's kind and size, so a job may wait for them to change.
PASSING: frozenset[Misfit] = SOFTWARE | frozenset(("state", "namespaces", "code"))
_SIZE: frozenset[Misfit] = frozenset(("slots", "needs"))


def misfit(
    request: ResourceRequest, host: Host, slots: float, ignored: frozenset[Misfit] = frozenset()
) -> Misfit | None:
    """Returns the first cause, other than those `ignored`, for which the host cannot run tasks with this request.

    What runs there does not count: the request is compared with the empty host, which has `slots` slots. The
    dispatcher asks this often, so it makes no text.
    """
    if request.on_host and request.on_host != host.name and "host" not in ignored:
        return "host"
    if request.sharing_hosts and host.name not in request.sharing_hosts and "directory" not in ignored:
        return "directory"
    if request.group and request.group not in host.groups and "group" not in ignored:
        return "group"
    if request.labels and "label" not in ignored and broken(request.labels, host.labels):
        return "label"
    if request.is_personal and "sandbox" not in ignored and host.refuses_personal_jobs:
        return "sandbox"
    if request.needs_landlock and "seal" not in ignored and host.cannot_seal:
        return "seal"
    if request.python and "python" not in ignored and host.facts is not None and host.facts.python != request.python:
        return "python"
    if "state" not in ignored and not host.takes_work:
        return "state"
    if "release" not in ignored and host.is_outdated:
        return "release"
    if request.environment and "namespaces" not in ignored and not can_install(request, host):
        return "namespaces"
    if host.code_index < request.code_index and "code" not in ignored:
        return "code"
    if slots < request.slots and "slots" not in ignored:
        return "slots"
    if request.needs and "needs" not in ignored and not host.has_room(request, {}):
        return "needs"
    return None


def lasting_misfits(request: ResourceRequest, host: Host) -> list[Misfit]:
    """Returns all causes for which the host cannot run the request, except those that are `PASSING`.

    If its agent has never connected, its size is not known and does not count.
    """
    found: list[Misfit] = []
    ignored = PASSING | _SIZE if host.facts is None else PASSING
    while cause := misfit(request, host, host.slots, ignored):
        found.append(cause)
        ignored |= {cause}
    return found


def suits(request: ResourceRequest, host: Host) -> bool:
    """Returns whether the host is of the kind and size that any alternative asks for, whatever its state is now."""
    return any(not misfit(each, host, host.slots, PASSING) for each in request.variants)


def takes_new_jobs(host: Host, code_index: int) -> bool:
    """Returns whether the host could run a job that asks for nothing, submitted at this index of the code log."""
    return not misfit(ResourceRequest("", "", code_index, 0), host, host.slots)


def fit_now(request: ResourceRequest, host: Host, slots: float) -> Fit:
    """Returns whether a task can start beside what runs on the host, of which tasks may now use `slots` slots."""
    if cause := misfit(request, host, host.slots):
        return cause
    if not host.has_room(request, host.taken) and not _has_idle_worker(request, host):
        return "taken"
    if host.used and slots - host.used < request.slots:
        return "busy"
    return "free" if may_start(request, host, host.slots) else "environment"


def _has_idle_worker(request: ResourceRequest, host: Host) -> bool:
    """Returns whether a kept worker, which has its memory and GPUs already, could run a task with the request."""
    return any(worker.pool == request.pool and worker.is_idle for worker in host.workers.values())


def can_install(request: ResourceRequest, host: Host) -> bool:
    """Returns whether the host supports the request's kind of environment."""
    return not is_image(request.environment) or host.runs_images


def may_start(request: ResourceRequest, host: Host, slots: float) -> bool:
    """Returns whether the host fits, and has installed the request's environment.

    A missing environment is no misfit, because the leader has it installed where it is needed.
    """
    is_installed = not request.environment or request.environment in host.environments
    return is_installed and not misfit(request, host, slots)


def no_host_has_python(request: ResourceRequest, hosts: Iterable[Host]) -> bool:
    """Returns whether no suitable host has the Python version that the request needs, so that waiting is useless.

    Its tasks then go to other hosts, whose agents fail them with a message that names both versions.
    """
    return bool(request.python) and not any(
        host.facts is not None and host.facts.python == request.python and suits(request, host) for host in hosts
    )


def tasks_beside(
    request: ResourceRequest, host: Host, slots: float, used: float, taken: Mapping[str | int, int]
) -> int:
    """Returns how many more tasks with the request fit a suitable host, given `used` slots and `taken` resources.

    For a job with one task on each host, the result is at most 1.
    """
    # A wide task may have a host that has nothing else, whatever its slots are now.
    count = int((slots - used) / request.slots) if used else max(1, int(slots / request.slots))
    for name, number in request.needs:
        count = min(count, host.free(request, name, taken) // number)
    return max(0, min(count, 1) if request.one_per_host else count)


def room_of_gang(request: ResourceRequest, hosts: Iterable[Host]) -> tuple[int, int]:
    """Returns how many tasks with the request have room on all hosts together: now, and when nothing else runs
    there."""
    now = empty = 0
    for host in hosts:
        if not misfit(request, host, host.slots):
            now += tasks_beside(request, host, host.slots, host.used, host.taken)
            empty += tasks_beside(request, host, host.slots, 0, {})
    return now, empty
