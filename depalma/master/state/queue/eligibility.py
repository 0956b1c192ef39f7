"""Decides which hosts may run which tasks. [pure]

The same `misfit` decides where a task goes and is what `why -v` prints, so the two cannot disagree.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from depalma.master.state.hosts import Host
from depalma.master.state.queue.label_constraints import broken
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.model.machines.hosts import NO_SANDBOX, NO_SEAL
from depalma.model.software.environments import is_image
from depalma.model.text.amounts import counted


def misfit(request: ResourceRequest, host: Host, slots: float, *, any_software: bool = False) -> str:
    """Returns why the host, as it is now, cannot run tasks with this request; empty if it can.

    What runs there is ignored: the request is compared with the empty host, which has `slots` slots.
    `any_software` ignores the versions of its Python and of its agent.
    """
    if request.on_host and request.on_host != host.name:
        return f"the job wants host {request.on_host}"
    if request.sharing_hosts and host.name not in request.sharing_hosts:
        return "does not share the job's directory"
    if request.group and request.group not in host.groups:
        return f"not in group {request.group}"
    if request.labels and (wrong := broken(request.labels, host.labels)):
        return wrong
    if request.is_personal and host.refuses_personal_jobs:
        return NO_SANDBOX
    if host.cannot_seal(request):
        return NO_SEAL
    if request.python and not any_software and host.facts is not None and host.facts.python != request.python:
        return f"runs Python {host.facts.python}, the job needs {request.python}"
    if host.state != "up":
        return f"{host.state}: {host.reason}" if host.reason else host.state
    if host.state == "up" and host.lag is not None and host.lag.kicked:
        return f"kicked out, as it is behind the code log{_stuck(host)}"
    if not host.takes_work:
        return f"{host.shown_state}: {host.shown_reason}"
    if host.is_outdated and not any_software:
        return host.upgrade_advice
    if request.environment and not can_install(request, host):
        return "denies user namespaces, which images need (see: depalmactl doctor)"
    if host.code_index < request.code_index:
        return f"has code index {host.code_index}, the job needs {request.code_index}{_stuck(host)}"
    if slots < request.slots:
        return f"offers {counted(slots, 'CPU')}, a task needs {request.slots:g}"
    return host.lacks(request) if request.needs else ""


def _stuck(host: Host) -> str:
    """Returns a clause on the entry of the code log that a host does not get past; empty if it is not known to lag."""
    return f"; it is stuck at entry {host.code_index + 1} (see: depalmactl code status)" if host.lag is not None else ""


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


def suits(request: ResourceRequest, host: Host) -> bool:
    """Returns whether the host is of the kind and size that the request asks for, whatever its state is now."""
    return (
        request.allows(host.name)
        and (not request.group or request.group in host.groups)
        and not broken(request.labels, host.labels)
        and not (request.is_personal and host.refuses_personal_jobs)
        and not host.cannot_seal(request)
        and any(host.slots >= each.slots and not host.lacks(each) for each in request.variants)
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
