"""Puts into words whether a host fits a request, from the cause that `queue/eligibility.py` has found. [pure]

A cause is told in three ways: in a line about one host, as the heading of all hosts that have it, and as what a job
that can never start needs.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from depalma.master.state.hosts import Host
from depalma.master.state.queue.eligibility import Fit, Misfit
from depalma.master.state.queue.gpus import inventory, shortage
from depalma.master.state.queue.label_constraints import broken, rule_of
from depalma.master.state.queue.resource_requests import GPUS, MEMORY, ResourceRequest, described, figure_of
from depalma.model.machines.hosts import NO_SANDBOX, NO_SEAL
from depalma.model.text.amounts import counted, size_text

#: What `why` says of the hosts that have the same obstacle. Those that pass by themselves come first.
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
    "python": "run another version of Python",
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
}
_OF_STATE = {"owner": "owner", "kicked": "code", "draining": "drained", "drained": "drained"}


class Shortfall(NamedTuple):
    """One thing that a request needs and a host lacks."""

    needs: str
    has: str
    distance: float = 1.0  #: the part that is missing


def fit_text(fit: Fit, request: ResourceRequest, host: Host, lent: float = 0) -> str:
    """Returns a line on the host that everybody may read. The slots that waiting tasks have `lent` count as free."""
    match fit:
        case "host":
            return f"the job wants host {request.on_host}"
        case "directory":
            return "does not share the job's directory"
        case "group":
            return f"not in group {request.group}"
        case "label":
            rule = broken(request.labels, host.labels)
            key = rule_of(rule).key
            has = f"its label is {key}={host.labels[key]}" if key in host.labels else f"has no label {key}"
            return f"{has}, the job wants {rule.strip()}"
        case "sandbox":
            return NO_SANDBOX
        case "seal":
            return NO_SEAL
        case "python":
            return f"runs Python {host.facts and host.facts.python}, the job needs {request.python}"
        case "state":
            return _state_text(host)
        case "release":
            return host.upgrade_advice
        case "namespaces":
            return "denies user namespaces, which images need (see: depalmactl doctor)"
        case "code":
            return f"has code index {host.code_index}, the job needs {request.code_index}{_stuck(host)}"
        case "slots":
            return f"offers {counted(host.slots, 'CPU')}, a task needs {request.slots:g}"
        case "needs":
            return _too_little(request, host, host.lacking(request, {})[0])
        case "taken":
            name = host.lacking(request, host.taken)[0]
            return f"fits, but {_taken(request, host, name)}{_kept(host, name)}"
        case "busy":
            needed = f", a task needs {request.slots:g}" if request.slots != 1 else ""
            return f"fits, but {min(host.used - lent, host.slots):g} of {_cpus_are(host)} taken{needed}"
        case "environment":
            verb = "is installing" if request.environment in host.installing else "has yet to install"
            return f"fits, but {verb} the job's environment"
        case "free":
            return f"fits, {host.slots - host.used + lent:g} of {_cpus_are(host)} free"


def obstacle_of(fit: Fit, request: ResourceRequest, host: Host) -> str:
    """Returns the key in `OBSTACLES` under which the host is listed. Two causes have several, the others their own."""
    if fit == "state":
        return "unhealthy" if host.failed_check else _OF_STATE.get(host.shown_state, "down")
    if fit == "needs":
        name = host.lacking(request, {})[0]
        if name == GPUS:
            return "driver" if host.driver_mismatch(request) else "gpus"
        return "memory" if name == MEMORY else "resource"
    return fit


def shortfalls(causes: Collection[Misfit], request: ResourceRequest, host: Host) -> list[Shortfall]:
    """Returns what the request needs and the host has instead, for the causes that `lasting_misfits` has found.

    If the request names a host, it must be this one.
    """
    found = []
    if "group" in causes:
        found.append(Shortfall(f"group {request.group}", "is not in it"))
    if "directory" in causes:
        found.append(Shortfall("its caller's directory", "does not share it"))
    if "label" in causes:
        found += [_shortfall_of_label(rule, host) for rule in request.labels if broken([rule], host.labels)]
    if "slots" in causes:
        distance = 1 - host.slots / request.slots
        found.append(Shortfall(counted(request.slots, "CPU"), f"offers {counted(host.slots, 'CPU')}", distance))
    if "needs" in causes:
        found += [_shortfall_of_resource(request, host, name) for name in host.lacking(request, {})]
    if "seal" in causes:
        found.append(Shortfall("Landlock", NO_SEAL, distance=0.0))
    if "sandbox" in causes:  # last, since its words end with the remedy
        found.append(Shortfall("a sandbox", NO_SANDBOX, distance=0.0))
    return found


def _shortfall_of_label(rule: str, host: Host) -> Shortfall:
    key = rule_of(rule).key
    has = f"has {key}={host.labels[key]}" if key in host.labels else f"has no label {key}"
    return Shortfall(f"the label {rule}", has)


def _shortfall_of_resource(request: ResourceRequest, host: Host, name: str) -> Shortfall:
    if name == GPUS and (mismatch := host.driver_mismatch(request)):
        return Shortfall(mismatch.needs, f"has {mismatch.has}", distance=0.0)  # The hardware would do.
    needed = dict(request.needs)[name]
    # A host with other cards is nearer than one without any.
    distance = 1 - (host.free(request, name, {}) + min(needed, host.capacity(name))) / 2 / needed
    return Shortfall(request.need_in_words(name), f"has {_amount(request, host, name)}", distance)


def _state_text(host: Host) -> str:
    """Returns why a host takes no work."""
    if host.state != "up":
        return f"{host.state}: {host.reason}" if host.reason else host.state
    if host.shown_state == "kicked":  # Its own reason may quote a command.
        return f"kicked out, as it is behind the code log{_stuck(host)}"
    return f"{host.shown_state}: {host.shown_reason}"


def _stuck(host: Host) -> str:
    """Returns a clause on the entry of the code log that a host does not get past; empty if it is not known to lag."""
    return f"; it is stuck at entry {host.code_index + 1} (see: depalmactl code status)" if host.lag is not None else ""


def _cpus_are(host: Host) -> str:
    return "1 CPU is" if host.slots == 1 else f"{host.slots} CPUs are"


def _amount(request: ResourceRequest, host: Host, name: str) -> str:
    """Describes the host's amount of a resource, and lists its cards if their kind matters to the request."""
    if name == GPUS and host.cards_differ_for(request):
        return inventory(host.cards, host.offered_gpus)
    return described(name, host.capacity(name))


def _too_little(request: ResourceRequest, host: Host, name: str) -> str:
    """Returns a line on a resource of which even the empty host has too little."""
    if name == GPUS and host.unified_gpus({}) and host.memory_for(request, {}) > host.capacity(MEMORY):
        has, needed = described(MEMORY, host.capacity(MEMORY)), size_text(host.memory_for(request, {}))
        return f"has {has}, which its GPU shares; a task needs {needed}"
    if name == GPUS and (mismatch := host.driver_mismatch(request)):
        return f"has {mismatch.has}, a task needs {mismatch.needs}"
    is_choosy = name == GPUS and host.cards_differ_for(request)
    needed = request.need_in_words(name) if is_choosy else figure_of(name, dict(request.needs)[name])
    return f"has {_amount(request, host, name)}, a task needs {needed}"


def _taken(request: ResourceRequest, host: Host, name: str) -> str:
    """Returns in words how much of a resource is taken, of which a task needs more than is left."""
    if name == GPUS:
        if host.gpu_fit(request).choose(host.taken) is None or not host.unified_gpus(host.taken):
            return shortage(host.gpu_fit(request), host.taken, host.cards, request.cards)
        name = MEMORY
    needed = host.memory_for(request, host.taken) if name == MEMORY else dict(request.needs)[name]
    has = host.capacity(name)
    taken = has - host.free(request, name, host.taken)
    is_shared = name == MEMORY and host.unified_gpus(host.taken)
    part = f"{figure_of(name, min(taken, has) if is_shared else taken)} of {described(name, has)}"
    return f"{part}{', which its GPU shares,' if is_shared else ''} are taken, a task needs {figure_of(name, needed)}"


def _kept(host: Host, need: str) -> str:
    """Returns a clause that names the jobs whose kept workers hold the resource `need` there; empty if none do."""
    jobs = sorted({worker.job for worker in host.workers.values() if need in dict(worker.needs)})
    return f"; workers of job {', '.join(map(str, jobs))} keep theirs between calls" if jobs else ""
