"""Which machines the cluster trusts: invitations by which one joins, and the revocation of a stolen one. [pure]

The log has only the hash of an invitation's secret. An invitation works once: who used it is replicated, so a new
leader knows it too.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddHost, Applied, InviteHost, JoinHost, LogCommandRejected, RevokeHost
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.host_lifecycle import add_host
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_digest, bad_field, name_problem, range_problem
from depalma.master.state.host_trust import Invitation
from depalma.model.machines.hosts import Revocations

_MAX_BY = 200
MAX_VALID_S = 30 * 86_400.0
MAX_OPEN = 1000


@handler
def invite_host(state: ClusterState, command: InviteHost) -> Applied | LogCommandRejected:
    """Lets one machine join as this host, once, until it expires. Answers Applied(None)."""
    if known := state.dedup.find("invite_host", command.request):
        return Applied(known.value, state.version)
    if wrong := invitation_problem(state, command):
        return wrong
    kept = _unexpired(state, command.at)
    kept[command.secret_hash] = Invitation(command.secret_hash, command.host, command.expires_at, command.by)
    state.invitations = kept
    detail: Detail = {"by": command.by, "expires_at": command.expires_at}
    state.events.add("host.invited", command.at, host=command.host, detail=detail)
    state.dedup.keep("invite_host", command.request, None, command.at)
    return Applied(None, state.version)


def invitation_problem(state: ClusterState, command: InviteHost) -> LogCommandRejected | None:
    """Refuses an invitation that is invalid, is there already, or is one too many."""
    wrong = bad_digest("secret_hash", command.secret_hash) or name_problem("host", command.host)
    wrong = wrong or range_problem("expires_at", command.expires_at, command.at, command.at + MAX_VALID_S)
    if wrong := wrong or (bad_field("by", command.by, "at most 200 characters") if len(command.by) > _MAX_BY else None):
        return wrong
    kept = _unexpired(state, command.at)
    if command.secret_hash in kept:
        return LogCommandRejected("name_taken", "there is an invitation with this secret already")
    if len(kept) >= MAX_OPEN:
        return LogCommandRejected("too_many", f"{MAX_OPEN} invitations have not expired; wait for one to do so")
    return None


def _unexpired(state: ClusterState, at: float) -> dict[str, Invitation]:
    return {key: each for key, each in state.invitations.items() if each.expires_at > at}


@handler
def join_host(state: ClusterState, command: JoinHost) -> Applied | LogCommandRejected:
    """Uses an invitation, and makes its host known if it is not. The same request again gets the same answer."""
    invitation = state.invitations.get(command.secret_hash)
    if invitation is None:
        return LogCommandRejected("no_invitation", "there is no such invitation, or it expired long ago")
    if invitation.used_by and invitation.used_by == command.request:
        return Applied(None, state.version)
    if invitation.used_by:
        return LogCommandRejected(
            "invitation_used", f"the invitation of host {invitation.host} was used already; make another"
        )
    if invitation.expires_at <= command.at:
        return LogCommandRejected(
            "invitation_expired", f"the invitation of host {invitation.host} has expired; make another"
        )
    if not command.request:
        return bad_field("request", "", "the machine's own id of its joining")
    host = state.hosts.get(invitation.host)
    if host is not None and host.removing:
        return LogCommandRejected("name_taken", f"host {host.name} is being removed")
    if host is None:
        added = add_host(state, AddHost("", invitation.host, (), {}, 0, 0, 0, command.at, from_file=False))
        assert isinstance(added, Applied)
    state.invitations = {**state.invitations, command.secret_hash: invitation.used(command.request)}
    state.events.add("host.joined", command.at, host=invitation.host, detail={"address": command.address})
    return Applied(None, state.version)


@handler
def revoke_host(state: ClusterState, command: RevokeHost) -> Applied | LogCommandRejected:
    """Ends the host's credentials and invitations, and removes it once none of its tasks can live."""
    if known := state.dedup.find("revoke_host", command.request):
        return Applied(known.value, state.version)
    name, token, before = command.host, command.token_hash, state.revocations
    if wrong := revocation_problem(state, command):
        return wrong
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


def revocation_problem(state: ClusterState, command: RevokeHost) -> LogCommandRejected | None:
    """Refuses a revocation that is invalid, or names a token that is revoked already."""
    token = command.token_hash
    if wrong := name_problem("host", command.host) or (bad_digest("token_hash", token) if token else None):
        return wrong
    if token in state.revocations.tokens:  # the host may have fetched the next one since
        return LogCommandRejected("wrong_state", "another revocation has just replaced the agents' token; ask again")
    return None
