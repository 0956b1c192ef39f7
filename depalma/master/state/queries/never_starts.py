"""Finds out that a job could not start even in an idle cluster, and names the host that comes nearest. [pure]"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import tasks_beside
from depalma.master.state.queue.host_index import HostIndex
from depalma.master.state.queue.label_constraints import broken, rule_of
from depalma.master.state.queue.quotas import amount, holders_of, in_units, in_words
from depalma.master.state.queue.resource_requests import GPUS, ResourceRequest
from depalma.master.state.steps import Steps
from depalma.model.machines.hosts import NO_SANDBOX, NO_SEAL
from depalma.model.text.amounts import counted

_MOST_KNOWN = 10_000
_MOST_WARNINGS = 5


class _Shortfall(NamedTuple):
    """One thing that a request needs and a host lacks."""

    needs: str
    has: str
    distance: float = 1.0  #: the part that is missing


def never_warnings(state: ClusterState, ids: Iterable[int]) -> Steps[list[str]]:
    """Returns a few warnings about those of the jobs that can never start, or that were cancelled at once.

    It is for jobs that were just submitted, changed or retried.
    """
    warnings: list[str] = []
    for job in filter(None, map(state.jobs.get, ids)):
        warning = never_warning(state, job)
        if job.cancel_reason:
            warning = f"Job {job.id} was cancelled at once: it {job.cancel_reason}."
        if warning:
            warnings.append(warning)
        if len(warnings) == _MOST_WARNINGS:
            break
        yield
    return warnings


def never_warning(state: ClusterState, job: Job) -> str:
    """Returns a sentence on why the waiting tasks of a job can never start; empty if they can."""
    if not job.queued:
        return ""
    cause = no_host_cause(state, job.request)
    if cause:
        return f"No host can ever run job {job.id}: {cause}."
    for kind, holder in holders_of(job) if state.quotas else ():
        for name, most in state.quotas.of((kind, holder)).items():
            needed = min(amount(state.quotas.at_most(each), name) for each in job.request.variants) * (
                job.request.gang or 1
            )
            if needed > in_units(name, most):
                quota = f"the quota of {kind} {holder} is {in_words(name, in_units(name, most))}"
                return f"Job {job.id} can never start: it needs {in_words(name, needed)}, and {quota}."
    return ""


def no_host_cause(state: ClusterState, request: ResourceRequest) -> str:
    """Returns why no host suits a request, whatever the hosts are doing now; empty if one does or may."""
    state.host_index.begin(state.hosts)
    known = _known_causes(state.host_index, state.host_index.version)
    if request not in known:
        if len(known) >= _MOST_KNOWN:
            known.clear()
        known[request] = _find_cause(list(state.hosts.values()), request)
    return known[request]


@lru_cache(maxsize=1)
def _known_causes(index: HostIndex, version: int) -> dict[ResourceRequest, str]:
    """Returns the cache of `no_host_cause`. A change of any host raises `version`, which starts an empty cache."""
    return {}


def _find_cause(hosts: list[Host], request: ResourceRequest) -> str:
    """Returns why no host could run the request even when idle, naming the nearest miss; empty if one could or may."""
    if not hosts:
        return ""  # the cluster is being set up
    if request.on_host:
        hosts = [host for host in hosts if host.name == request.on_host]
        if not hosts:
            return f"there is no host {request.on_host}"
    elif request.group and not any(request.group in host.groups for host in hosts):
        return f"no host is in group {request.group}"
    room = 0
    misses: list[tuple[str, list[_Shortfall]]] = []
    for host in hosts:
        for variant in request.variants:
            shortfalls = _shortfalls(variant, host)
            if shortfalls:
                misses.append((host.name, shortfalls))
            elif host.facts is None or not request.gang:
                return ""
            else:
                room += tasks_beside(variant, host, host.slots, 0, {})
    if room:
        together = f"{request.gang} tasks must start together, and all hosts have room for {room}"
        if request.one_per_host:
            together = f"it needs {request.gang} hosts, and only {room} can run it"
        return together if room < request.gang else ""
    name, shortfalls = min(misses, key=lambda miss: sum(each.distance for each in miss[1]))
    needs, has = " and ".join(each.needs for each in shortfalls), " and ".join(each.has for each in shortfalls)
    return f"it needs {needs}, but the nearest host, {name}, {has}"


def _shortfalls(request: ResourceRequest, host: Host) -> list[_Shortfall]:
    """Returns everything that the request needs and the host lacks even when idle."""
    found = []
    if request.group and request.group not in host.groups:
        found.append(_Shortfall(f"group {request.group}", "is not in it"))
    if request.sharing_hosts and host.name not in request.sharing_hosts:
        found.append(_Shortfall("its caller's directory", "does not share it"))
    for rule in request.labels:
        if broken([rule], host.labels):
            key = rule_of(rule).key
            has = f"has {key}={host.labels[key]}" if key in host.labels else f"has no label {key}"
            found.append(_Shortfall(f"the label {rule}", has))
    if host.facts is None:
        return found  # its agent has never connected, so its size is not known
    if host.slots < request.slots:
        distance = 1 - host.slots / request.slots
        found.append(_Shortfall(counted(request.slots, "CPU"), f"offers {counted(host.slots, 'CPU')}", distance))
    for name, needed in request.needs:
        capacity = host.free(request, name, {})
        if capacity < needed and name == GPUS and (mismatch := host.driver_mismatch(request)):
            found.append(_Shortfall(mismatch.needs, f"has {mismatch.has}", distance=0.0))  # The hardware would do.
        elif capacity < needed:
            # A host with other cards is nearer than one without any.
            distance = 1 - (capacity + min(needed, host.capacity(name))) / 2 / needed
            found.append(_Shortfall(request.need_in_words(name), f"has {host.has_in_words(request, name)}", distance))
    if host.cannot_seal(request):
        found.append(_Shortfall("Landlock", NO_SEAL, distance=0.0))
    if request.is_personal and host.refuses_personal_jobs:  # last, since its words end with the remedy
        found.append(_Shortfall("a sandbox", NO_SANDBOX, distance=0.0))
    return found
