"""Commands that drain a host, and end that. [pure]

A drain is what was asked for, not what the agent does: it holds while the agent is restarted, lost or not there yet.
The leader gives back what has not started, and moves what still runs at the deadline; both come as reports.
"""

from __future__ import annotations

from math import isfinite

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, DrainHost, LogCommandRejected, NoteCopies, UndrainHost
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.host_settings import host_that_stays
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field
from depalma.master.state.hosts import Drain, Host

_MAX_REASON = 500
_MAX_BY = 200


@handler
def drain_host(state: ClusterState, command: DrainHost) -> Applied | LogCommandRejected:
    """Gives the host nothing more; it is drained when the last attempt has left. Answers Applied(attempts there)."""
    if known := state.dedup.find("drain_host", command.request):
        return Applied(known.value, state.version)
    host = host_to_drain(state, command)
    if isinstance(host, LogCommandRejected):
        return host
    if host.drain is None:
        host.drain = Drain(command.at, command.deadline_at, command.reason, command.by)
        host.drain.awaits_copies = command.awaits_copies
    else:
        host.drain.deadline_at, host.drain.reason, host.drain.by = command.deadline_at, command.reason, command.by
    detail: Detail = {"reason": command.reason, "by": command.by, "deadline_at": command.deadline_at}
    state.events.add("host.draining", command.at, host=host.name, detail={**detail, "tasks": len(host.attempts)})
    state.settle_host(host, command.at)
    live = len(host.attempts)
    state.dedup.keep("drain_host", command.request, live, command.at)
    return Applied(live, state.version)


def host_to_drain(state: ClusterState, command: DrainHost) -> Host | LogCommandRejected:
    """Returns the host that a log command drains, or its refusal."""
    host = host_that_stays(state, command.host)
    return host if isinstance(host, LogCommandRejected) else _drain_problem(command) or host


def _drain_problem(command: DrainHost) -> LogCommandRejected | None:
    deadline_at = command.deadline_at
    if deadline_at is not None and not (isfinite(deadline_at) and deadline_at >= 0):
        return bad_field("deadline_at", deadline_at, "seconds since the epoch")
    if len(command.reason) > _MAX_REASON:
        return bad_field("reason", command.reason, f"at most {_MAX_REASON} characters")
    return bad_field("by", command.by, f"at most {_MAX_BY} characters") if len(command.by) > _MAX_BY else None


@handler
def note_copies(state: ClusterState, command: NoteCopies) -> Applied | LogCommandRejected:
    """Lets a drain end that has waited for copies of the host's data."""
    host = state.hosts.get(command.host)
    if host is None or host.drain is None or host.drain.at != command.drain_at:
        return LogCommandRejected("wrong_state", f"that drain of host {command.host} is over")
    host.drain.awaits_copies = False
    state.settle_host(host, command.at)
    return Applied(None, state.version)


@handler
def undrain_host(state: ClusterState, command: UndrainHost) -> Applied | LogCommandRejected:
    """Gives the host work again; one that is not drained stays as it is."""
    if known := state.dedup.find("undrain_host", command.request):
        return Applied(known.value, state.version)
    host = host_that_stays(state, command.host)
    if isinstance(host, LogCommandRejected):
        return host
    if host.drain is not None:
        host.drain = None
        if host.state == "up":
            host.set_state("up", "", command.at)
        state.events.add("host.undrained", command.at, host=host.name)
        state.changes.hosts.add(host.name)
    state.dedup.keep("undrain_host", command.request, None, command.at)
    return Applied(None, state.version)
