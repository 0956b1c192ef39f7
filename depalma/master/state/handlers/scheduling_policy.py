"""Commands that set the order of jobs: limits, quotas, shares, ageing. [pure]"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, SetLimit, SetQuota, SetSchedulingPolicy, SetShare
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import MAX_RESOURCES, bad_field, range_problem, resources_problem
from depalma.master.state.printable_text import is_plain
from depalma.master.state.queue.concurrency_limits import EVERYBODY, KINDS
from depalma.master.state.queue.quotas import SLOTS, holders_of
from depalma.master.state.queue.resource_requests import GPUS, MEMORY
from depalma.master.state.steps import Steps
from depalma.model import MAX_TASKS

MAX_NAME = 200
MAX_LIMITS = 10_000
MAX_SHARES = 100_000


@handler
def set_limit(state: ClusterState, command: SetLimit) -> Steps[Applied | LogCommandRejected]:
    """Sets or removes a concurrency limit. Running tasks stay, even if they exceed it."""
    if known := state.dedup.find("set_limit", command.request):
        return Applied(known.value, state.version)
    if wrong := limit_problem(state, command):
        return wrong
    kind, name, limit = command.kind, command.name, command.limit
    limits = state.limits.of_kind(kind)
    before = limits.get(name)
    if limit is None:
        del limits[name]
    else:
        limits[name] = limit
    if (before is None or limit is None) and kind != "user":
        # Whether there is a limit says in which job class a job waits; how high it is does not.
        for job in list(state.jobs.values()):
            if job.ready and (name == job.spec.group if kind == "group" else name in job.spec.tags):
                state.ready.reclassify(job, command.at)
            yield
    state.events.add("limit.changed", command.at, detail={"kind": kind, "name": name, "limit": limit})
    state.dedup.keep("set_limit", command.request, None, command.at)
    return Applied(None, state.version)


def limit_problem(state: ClusterState, command: SetLimit) -> LogCommandRejected | None:
    """Refuses a limit that is invalid or one too many, and the removal of one that is not there."""
    kind, name, limit = command.kind, command.name, command.limit
    if kind not in KINDS:
        return bad_field("kind", kind, ", ".join(KINDS))
    if wrong := _name_problem(name):
        return wrong
    if limit is not None and (wrong := range_problem("limit", limit, 0, MAX_TASKS)):
        return wrong
    limits = state.limits.of_kind(kind)
    before = limits.get(name)
    if limit is None and before is None:
        return LogCommandRejected("unknown_limit", f"there is no limit of {kind} {name}")
    if limit is not None and before is None and len(limits) >= MAX_LIMITS:
        return bad_field("name", name, f"at most {MAX_LIMITS} limits of a kind")
    return None


@handler
def set_quota(state: ClusterState, command: SetQuota) -> Steps[Applied | LogCommandRejected]:
    """Changes, replaces or removes a quota. Running tasks stay, even if they exceed it."""
    if known := state.dedup.find("set_quota", command.request):
        return Applied(known.value, state.version)
    most = quota_after(state, command)
    if isinstance(most, LogCommandRejected):
        return most
    kind, name = holder = command.kind, command.name
    quotas = state.quotas
    if most is None:
        del quotas.most[holder]
    else:
        quotas.most[holder] = dict(sorted(most.items()))
    on_hosts = {job for host in state.hosts.values() for job in host.by_job}
    quotas.recount(state.jobs[job] for job in sorted(on_hosts))
    if kind != "user":
        # Whether there is a quota says in which job class a job waits; how high it is does not.
        for job in list(state.jobs.values()):
            if job.ready and holder in holders_of(job):
                state.ready.reclassify(job, command.at)
            yield
    detail: Detail = {"kind": kind, "name": name, **(most or {"removed": True})}
    state.events.add("quota.changed", command.at, detail=detail)
    state.dedup.keep("set_quota", command.request, None, command.at)
    return Applied(None, state.version)


def quota_after(state: ClusterState, command: SetQuota) -> dict[str, float] | LogCommandRejected | None:
    """Returns the quota that a log command sets, None if it removes one, or its refusal."""
    kind, name, most = command.kind, command.name, command.most
    if kind not in KINDS:
        return bad_field("kind", kind, ", ".join(KINDS))
    lifted = dict.fromkeys(command.lifted or (), 0.0)
    wrong = _name_problem(name) or (_amounts_problem(lifted | most) if most is not None else None)
    if wrong:
        return wrong
    quotas, holder = state.quotas, (kind, name)
    if most is not None and command.lifted is not None:
        most = {what: number for what, number in quotas.of(holder).items() if what not in lifted} | most
        if most and (wrong := _amounts_problem(most)):
            return wrong
        # An empty quota stays only where it exempts a user from that of `*`.
        if not most and not (kind == "user" and name != EVERYBODY and ("user", EVERYBODY) in quotas.most):
            most = None
    if most is None and holder not in quotas.most:
        return LogCommandRejected("unknown_quota", f"there is no quota of {kind} {name}")
    if holder not in quotas.most and len(quotas.most) >= MAX_LIMITS:
        return bad_field("name", name, f"at most {MAX_LIMITS} quotas")
    return most


def _amounts_problem(most: dict[str, float]) -> LogCommandRejected | None:
    """Refuses a quota that is empty or too long, names something that cannot be counted, or is out of range."""
    if not 0 < len(most) <= MAX_RESOURCES:
        return bad_field("quota", f"{len(most)} numbers", f"1 to {MAX_RESOURCES} numbers of what is counted")
    for name, number in most.items():
        if name not in (SLOTS, GPUS, MEMORY) and resources_problem({name: 0}):
            return bad_field("quota", name, f"{SLOTS}, {GPUS}, {MEMORY}, or the name of a resource of hosts")
        if wrong := range_problem(f"quota.{name}", number, 0, 1 << 60):
            return wrong
    return None


@handler
def set_share(state: ClusterState, command: SetShare) -> Applied | LogCommandRejected:
    """Sets a user's weight in the fair-share order."""
    if known := state.dedup.find("set_share", command.request):
        return Applied(known.value, state.version)
    if wrong := share_problem(state, command):
        return wrong
    usage = state.shares.usage(command.user)
    state.shares.accrue(usage, command.at)
    usage.weight = command.weight
    state.ready.used(usage)
    state.events.add("share.changed", command.at, detail={"user": command.user, "weight": command.weight})
    state.dedup.keep("set_share", command.request, None, command.at)
    return Applied(None, state.version)


def share_problem(state: ClusterState, command: SetShare) -> LogCommandRejected | None:
    """Refuses a weight that is out of range, or for one user too many."""
    if wrong := _name_problem(command.user) or range_problem("weight", command.weight, 1e-3, 1e6):
        return wrong
    if command.user not in state.shares.by_user and len(state.shares.by_user) >= MAX_SHARES:
        return bad_field("user", command.user, f"at most {MAX_SHARES} users")
    return None


@handler
def set_order(state: ClusterState, command: SetSchedulingPolicy) -> Applied | LogCommandRejected:
    """Changes how fast usage is forgotten, and after how long a priority that gets nothing gets a task."""
    if known := state.dedup.find("set_order", command.request):
        return Applied(known.value, state.version)
    half_life_s, age_s = command.half_life_s, command.age_s
    if wrong := order_problem(command):
        return wrong
    if half_life_s is not None:
        for usage in state.shares.by_user.values():
            state.shares.accrue(usage, command.at)
        state.shares.rebase(command.at, half_life_s)
    if age_s is not None:
        state.age_s = age_s
    detail = {"half_life_s": state.shares.half_life_s, "age_s": state.age_s}
    state.events.add("order.changed", command.at, detail=dict(detail))
    state.dedup.keep("set_order", command.request, None, command.at)
    return Applied(None, state.version)


def order_problem(command: SetSchedulingPolicy) -> LogCommandRejected | None:
    """Refuses times that are out of range."""
    half_life_s, age_s = command.half_life_s, command.age_s
    if half_life_s is not None and (wrong := range_problem("half_life_s", half_life_s, 60, 3_660 * 86_400)):
        return wrong
    if age_s is not None and age_s != 0 and (wrong := range_problem("age_s", age_s, 1, 3_660 * 86_400)):
        return wrong
    return None


def _name_problem(name: str) -> LogCommandRejected | None:
    if 0 < len(name) <= MAX_NAME and is_plain(name):
        return None
    return bad_field("name", name, f"1 to {MAX_NAME} printable characters")
