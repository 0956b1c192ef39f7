"""Revokes a stolen host. [pure]"""

from __future__ import annotations

from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, LogCommandRejected, RevokeHost
from depalma.state.handlers.validation import bad_digest, name_problem
from depalma.state.revocations import Revocations


def revoke_host(state: ClusterState, command: RevokeHost) -> Applied | LogCommandRejected:
    """Ends the host's credentials and invitations, and removes it once none of its tasks can live."""
    if known := state.dedup.find("revoke_host", command.request):
        return Applied(known.value, state.version)
    name, token, before = command.host, command.token_hash, state.revocations
    if wrong := name_problem("host", name) or (bad_digest("token_hash", token) if token else None):
        return wrong
    if token in before.tokens:  # the host may have fetched the next one since
        return LogCommandRejected("wrong_state", "another revocation has just replaced the agents' token; ask again")
    host = state.hosts.get(name)
    key = host.identity.key_hash if host is not None else ""
    state.revocations = Revocations(
        (*before.hosts, name),
        (*before.keys, key) if key else before.keys,
        (*before.tokens, token) if token else before.tokens,
    )
    state.invitations = {secret: each for secret, each in state.invitations.items() if each.host != name}
    state.events.add("host.revoked", command.at, host=name, detail={"token_replaced": bool(token)})
    state.changes.hosts.add(name)
    if host is not None:
        host.removing = "revoked"
        state.settle_host(host, command.at)
    state.dedup.keep("revoke_host", command.request, int(bool(token)), command.at)
    return Applied(int(bool(token)), state.version)
