"""/v1/summary, /v1/search/hosts, /v1/host-map and /v1/hosts/{host}/tasks: the cluster and its hosts now."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable
from functools import lru_cache
from heapq import nlargest
from itertools import islice
from typing import Any, get_args

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.request_parsing import states_of
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.hosts import brief_view_of, find_host, state_of
from depalma.master.api.views.caches import CACHES
from depalma.master.api.views.job_search import job_rows
from depalma.master.api.views.parameters import PAGE_QUERY, page_of, sort_of, text_of
from depalma.master.state.hosts import Host
from depalma.master.state.queries.job_matches import JobSearch, count_by_state, first_jobs
from depalma.master.state.queries.slots import slots_and_use
from depalma.model import HostState
from depalma.model.api.cluster_views import HostMap, HostRow, HostsFound, HostTask, HostTasks, Summary
from depalma.model.task_states import FAILURE_STATES, WAITING_STATES

_FEW = 8
_MAX_TASKS = 200
_BEGUN = ("running", "suspended")
_TROUBLE = frozenset({"suspect", "lost", "lagging", "kicked", "down"})


@lru_cache(maxsize=2)
def _sorted_names(names: tuple[str, ...]) -> list[str]:
    """Sorts names in natural order, ws2 before ws10, by padding their numbers with zeros."""
    return sorted(names, key=lambda name: re.sub(r"\d+", lambda digits: digits[0].zfill(20), name))


def by_name(names: Iterable[str]) -> list[str]:
    """Returns names in natural order, ws2 before ws10. The list is cached, so callers must not change it."""
    return _sorted_names(tuple(names))


def _hosts(api: Api) -> list[Host]:
    hosts = api.state.hosts
    return [hosts[name] for name in by_name(hosts)]


def _row(api: Api, host: Host) -> HostRow:
    """Returns a host's row in a list, which is a part of what the caller sees of the host."""
    view = api.visible(brief_view_of(api, host))
    return HostRow(
        name=view.name,
        state=view.state,
        reason=view.reason,
        failed_check=view.failed_check,
        since=view.since,
        groups=view.groups,
        person=view.person,
        slots=view.slots,
        running=view.running,
        cpu_percent=round(view.load.cpu_percent),
        memory_percent=round(view.load.memory_percent),
        code_index=view.code_index,
        version=view.version,
        python=view.python,
    )


async def summary(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows what runs, waits and has failed, and how the hosts are."""
    services, state = api.services, api.state
    tasks = await services.history.task_counts()
    jobs = (await request.app[CACHES].matches(state, JobSearch(sort="finished"))).keys.items()
    # A job waits as long as one of its tasks does, also while others run.
    begun = [key for word, keys in jobs if word in _BEGUN for key in keys]
    partly = sorted(key for key in begun if (job := state.jobs.get(key[1])) and job.queued)
    with_waiting = [*((word, keys) for word, keys in jobs if word in WAITING_STATES), ("partly", partly)]
    running, waiting, failed = (
        job_rows(api, first_jobs(keys, states, _FEW, descending=True))
        for keys, states in ((jobs, _BEGUN), (with_waiting, ()), (jobs, FAILURE_STATES))
    )
    hosts = state.hosts.values()
    troubled = [host for host in hosts if host.shown_state in _TROUBLE]
    slots, used_slots = slots_and_use(state)
    answer = Summary(
        cluster=services.config.cluster,
        leader=services.replica.leader_id or "",
        term=services.replica.term,
        jobs=count_by_state(jobs),
        tasks=tasks,
        hosts=dict(Counter(state_of(api, host) for host in hosts)),
        slots=slots,
        used_slots=used_slots,
        finished_per_s=services.rates.finished_per_s(),
        submitted_per_s=services.rates.submitted_per_s(),
        running=running,
        waiting=waiting,
        waiting_jobs=sum(len(keys) for _, keys in with_waiting),
        failed=failed,
        troubled=[_row(api, host) for host in nlargest(_FEW, troubled, key=lambda host: host.shown_since)],
        code_index=state.code_index,
    )
    return api.reply(request, answer)


async def search(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns a page of the hosts that match, and how many do.

    `sort` is `name`, `state`, `slots`, `running`, `cpu` or `memory`.
    """
    query, page, load_of = request.query, page_of(request), api.services.sessions.load_of
    hosts = _hosts(api)
    shown = {host.name: state_of(api, host) for host in hosts}
    sorts: dict[str, Callable[[Host], Any]] = {
        "state": lambda host: shown[host.name],
        "slots": lambda host: host.slots,
        "running": lambda host: len(host.attempts),
        "cpu": lambda host: load_of(host.name).cpu_percent,
        "memory": lambda host: load_of(host.name).memory_percent,
    }
    sort, descending = sort_of(query, ["name", *sorts], "name")
    if group := query.get("group"):
        hosts = [host for host in hosts if group in host.groups]
    if user := query.get("person"):
        hosts = [host for host in hosts if host.person == user]
    if words := text_of(query, "q").lower().split():
        hosts = [host for host in hosts if all(map(_searched(host).__contains__, words))]
    counts = Counter[str]([shown[host.name] for host in hosts])
    if states := states_of(query, get_args(HostState)):
        hosts = [host for host in hosts if shown[host.name] in states]
    if sort in sorts:
        hosts.sort(key=sorts[sort], reverse=descending)
    elif descending:
        hosts.reverse()
    return api.reply(
        request, HostsFound(len(hosts), page.start, dict(counts), [_row(api, host) for host in hosts[page]])
    )


def _searched(host: Host) -> str:
    """Returns the text in which a search for hosts looks for its words."""
    return " ".join([host.name, host.person, *host.groups, *map("=".join, host.labels.items())]).lower()


async def host_map(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the name, state, slots and number of tasks of all hosts, as four columns so that the reply stays small."""
    hosts = _hosts(api)
    answer = HostMap(
        [host.name for host in hosts],
        [state_of(api, host) for host in hosts],
        [host.slots for host in hosts],
        [len(host.attempts) for host in hosts],
    )
    return api.reply(request, answer)


async def tasks(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists who computes what on a host."""
    host, jobs = find_host(api, request.match_info["host"]), api.state.jobs
    users: Counter[str] = Counter()
    for number, count in host.by_job.items():
        users[jobs[number].spec.user] += count
    rows = []
    for (number, index, _), attempt in islice(host.attempts.items(), _MAX_TASKS):
        spec, word = jobs[number].spec_of(attempt.alternative), jobs[number].state_of(index)
        row = HostTask(
            id=f"{number}.{index}",
            job=number,
            name=spec.name,
            user=spec.user,
            state="suspended" if word == "running" and host.suspends(restartable=spec.restartable) else word,
            started_at=attempt.started_at,
            cpus=spec.cpus,
            memory_bytes=spec.memory_bytes,
        )
        rows.append(row)
    return api.reply(request, HostTasks(len(host.attempts), dict(users), rows))


ROUTES = (
    Route("GET", "/v1/summary", Permission.VIEW, summary, Mode.READ, "Show what runs, waits and has failed",
          query=READ_QUERY, returns=Summary),
    Route("GET", "/v1/search/hosts", Permission.VIEW, search, Mode.READ, "Find, count and sort hosts",
          query=PAGE_QUERY | {"q", "state", "group", "person", "sort"}, returns=HostsFound),
    Route("GET", "/v1/host-map", Permission.VIEW, host_map, Mode.READ, "Show the state and the slots of all hosts",
          query=READ_QUERY, returns=HostMap),
    Route("GET", "/v1/hosts/{host}/tasks", Permission.VIEW, tasks, Mode.READ, "List the tasks on a host",
          query=READ_QUERY, returns=HostTasks),
)  # fmt: skip
