"""Commands about the sign-ins of browsers. [pure]

The state lists the sign-ins that hold, not those that have ended. So signing out only ever frees memory, and a sign-in
that is dropped for any reason is refused.
"""

from __future__ import annotations

from depalma.model.jobs import LATEST_AT
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import AddSignIn, Applied, EndSignIn, LogCommandRejected
from depalma.state.handlers.validation import bad_field, range_problem
from depalma.state.users import SignIn

#: Of one token; a further sign-in ends the oldest.
MAX_SIGN_INS = 1_000
MAX_LOGIN = 200


def add_sign_in(state: ClusterState, command: AddSignIn) -> Applied | LogCommandRejected:
    """Adds a sign-in, and forgets those that have expired."""
    if len(command.login) > MAX_LOGIN:
        return bad_field("login", command.login, f"at most {MAX_LOGIN} characters")
    if wrong := range_problem("expires_at", command.expires_at, 0.0, LATEST_AT):
        return wrong
    state.sign_ins = {key: one for key, one in state.sign_ins.items() if one.expires_at > command.at}
    siblings = [one for one in state.sign_ins.values() if one.parent == command.parent]
    if len(siblings) >= MAX_SIGN_INS:
        del state.sign_ins[siblings[0].id]
    state.sign_ins[command.id] = SignIn(command.id, command.parent, command.login, command.expires_at)
    return Applied(None, state.version)


def end_sign_in(state: ClusterState, command: EndSignIn) -> Applied | LogCommandRejected:
    """Forgets a sign-in."""
    if known := state.dedup.find("user.sign_out", command.request):
        return Applied(known.value, state.version)
    if state.sign_ins.pop(command.id, None) is None:
        return LogCommandRejected("unknown_token", "there is no sign-in with this id; it may have ended already")
    state.dedup.keep("user.sign_out", command.request, None, command.at)
    return Applied(None, state.version)
