"""Commands about the leases of single attempts (model/machines/lease.py). [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, ExtendLeases, LogCommandRejected, LoseAttempts
from depalma.master.state.handlers.finishing import lose_attempts
from depalma.master.state.handlers.host_lifecycle import refusal_for, unknown_host
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field
from depalma.master.state.steps import Steps
from depalma.model.jobs import MAX_SURVIVE_S


@handler
def extend_leases(state: ClusterState, command: ExtendLeases) -> Applied | LogCommandRejected:
    """Extends the leases of attempts. A lease never shrinks, since the agent may rely on any that it was granted."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("up", "suspect"))
    if host is None or host.facts is None or refusal:
        return refusal or unknown_host(command.host)
    for _, lease_s in command.leases:
        if not 0 < lease_s <= MAX_SURVIVE_S:
            return bad_field("leases", lease_s, f"more than 0, up to {MAX_SURVIVE_S} seconds")
    for ref, lease_s in command.leases:
        attempt = host.attempts.get(ref)
        if attempt is not None:
            attempt.lease_s = max(attempt.lease_s, lease_s)
    host.facts = replace(host.facts, has_long_leases=True)
    return Applied(None, state.version)


@handler
def lose_some_attempts(state: ClusterState, command: LoseAttempts) -> Steps[Applied | LogCommandRejected]:
    """Ends the named attempts as lost, while the host's others go on. Answers Applied(number of attempts lost)."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("up", "suspect"))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    others = frozenset(host.attempts).difference(command.tasks)
    lost = yield from lose_attempts(state, host, f"host {host.name}: {command.reason}", command.at, others)
    return Applied(lost, state.version)
