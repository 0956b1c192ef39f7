"""Finds out that a job could not start even in an idle cluster, and names the host that comes nearest. [pure]"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queries.fit_texts import shortfalls
from depalma.master.state.queue.eligibility import Misfit, lasting_misfits, tasks_beside
from depalma.master.state.queue.host_index import HostIndex
from depalma.master.state.queue.quotas import amount, holders_of, in_units, in_words
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.master.state.steps import Steps

_Finder = Callable[[list[Host], ResourceRequest], str]
_MOST_KNOWN = 10_000
_MOST_WARNINGS = 5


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
    return found_once(state, _find_cause, request)


def found_once(state: ClusterState, find: _Finder, request: ResourceRequest) -> str:
    """Returns what `find` says of all hosts and a request. It is asked again only after a host has changed."""
    state.host_index.begin(state.hosts)
    known = _known_causes(state.host_index, state.host_index.version)
    if (find, request) not in known:
        if len(known) >= _MOST_KNOWN:
            known.clear()
        known[find, request] = find(list(state.hosts.values()), request)
    return known[find, request]


@lru_cache(maxsize=1)
def _known_causes(index: HostIndex, version: int) -> dict[tuple[_Finder, ResourceRequest], str]:
    """Returns the cache of `found_once`. A change of any host raises `version`, which starts an empty cache."""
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
    misses: list[tuple[list[Misfit], ResourceRequest, Host]] = []
    for host in hosts:
        for variant in request.variants:
            if causes := lasting_misfits(variant, host):
                misses.append((causes, variant, host))
            elif host.facts is None or not request.gang:
                return ""
            else:
                room += tasks_beside(variant, host, host.slots, 0, {})
    if room:
        together = f"{request.gang} tasks must start together, and all hosts have room for {room}"
        if request.one_per_host:
            together = f"it needs {request.gang} hosts, and only {room} can run it"
        return together if room < request.gang else ""
    by_host = ((host.name, shortfalls(causes, variant, host)) for causes, variant, host in misses)
    name, nearest = min(by_host, key=lambda miss: sum(each.distance for each in miss[1]))
    needs, has = " and ".join(each.needs for each in nearest), " and ".join(each.has for each in nearest)
    return f"it needs {needs}, but the nearest host, {name}, {has}"
