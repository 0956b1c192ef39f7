"""Commands about users: who they are, their tokens, the sign-ins of their browsers, and their workstations. [pure]"""

from __future__ import annotations

import re

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    AddSignIn,
    AddToken,
    AddUser,
    Applied,
    EndSignIn,
    LogCommandRejected,
    NoteTokenUses,
    PauseHost,
    RemoveUser,
    RevokeTokens,
    SetHostUser,
    SetUser,
    UnpauseHost,
)
from depalma.master.state.event_secrets import cut_earlier_events
from depalma.master.state.handlers.host_settings import host_that_stays
from depalma.master.state.handlers.readers import drop_reader
from depalma.master.state.handlers.schedules import drop_schedule
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_digest, bad_field, range_problem
from depalma.master.state.hosts import Host
from depalma.master.state.users import SignIn, Token, User
from depalma.model.api.users import ROLES
from depalma.model.jobs import LATEST_AT
from depalma.model.machines.owner_policy import HostPause
from depalma.model.text.characters import ascii_int

MAX_USERS = 10_000
MAX_TOKENS = 100  #: of one user
_MAX_BY = 200
#: As for accounts of the operating system. No capitals and no other alphabets: `Ann` would pass for `ann`.
_NAME = re.compile(r"[a-z_][a-z0-9._-]{0,31}")
TOKEN_ID = re.compile(r"[0-9a-f]{12}")
#: Of one token; a further sign-in ends the oldest.
MAX_SIGN_INS = 1_000
_MAX_LOGIN = 200


def user_name_problem(field: str, name: str) -> LogCommandRejected | None:
    """Refuses what cannot name a user; shows letters of other alphabets by their numbers."""
    if _NAME.fullmatch(name):
        return None
    allowed = "up to 32 of a-z, 0-9, '.', '_', '-', beginning with a letter, and no letters that only look like these"
    return LogCommandRejected("bad_field", f"{field}: {name[:33]!a} given; allowed: {allowed}")


def find_user(state: ClusterState, name: str, field: str = "name") -> User | LogCommandRejected:
    """Returns the user of a name, or the refusal."""
    return (
        state.users.by_name.get(name)
        or user_name_problem(field, name)
        or LogCommandRejected("unknown_user", f"there is no user {name}; see: depalmactl user ls")
    )


@handler
def add_user(state: ClusterState, command: AddUser) -> Applied | LogCommandRejected:
    """Adds a user with a first token."""
    if known := state.dedup.find("user.add", command.request):
        return Applied(known.value, state.version)
    if wrong := new_user_problem(state, command):
        return wrong
    if not state.users.by_name:
        cut_earlier_events(state.events)
    user = User(command.name, command.role, tuple(dict.fromkeys(command.submits_for)), command.at, {})
    return _give_token(state, "user.add", user, command)


def new_user_problem(state: ClusterState, command: AddUser) -> LogCommandRejected | None:
    """Refuses a user who is invalid, is there already, or is one too many."""
    name = command.name
    wrong = user_name_problem("name", name) or _permissions_problem(state, command.role, command.submits_for)
    if wrong := wrong or _token_problem(state, command):
        return wrong
    if name in state.users.by_name:
        advice = f"for a new token: depalmactl user token {name}"
        return LogCommandRejected("name_taken", f"there is a user {name} already; {advice}")
    if len(state.users.by_name) >= MAX_USERS:
        return LogCommandRejected("too_many", f"there are {MAX_USERS} users, the most that there may be; remove some")
    return None


@handler
def add_token(state: ClusterState, command: AddToken) -> Applied | LogCommandRejected:
    """Gives a user a further token; an expired one makes room for it if need be."""
    if known := state.dedup.find("user.token", command.request):
        return Applied(known.value, state.version)
    user = user_for_token(state, command)
    if isinstance(user, LogCommandRejected):
        return user
    if len(user.tokens) >= MAX_TOKENS:
        state.users.revoke(min(user.tokens.values(), key=lambda token: token.expires_at).id)
    return _give_token(state, "user.token", user, command)


def user_for_token(state: ClusterState, command: AddToken) -> User | LogCommandRejected:
    """Returns the user to whom a log command gives a token, or its refusal."""
    user = _token_problem(state, command) or find_user(state, command.name)
    if isinstance(user, User) and not has_room_for_token(user, command.at):
        return LogCommandRejected("too_many", f"{user.name} has {MAX_TOKENS} tokens; revoke some first")
    return user


def has_room_for_token(user: User, at: float) -> bool:
    """Returns whether a user has fewer tokens than the limit, or an expired one that can make room."""
    return len(user.tokens) < MAX_TOKENS or any(token.expires_at <= at for token in user.tokens.values())


def _give_token(state: ClusterState, kind: str, user: User, command: AddUser | AddToken) -> Applied:
    """Stores the user with the log command's token, and caches the token's id as the request's answer."""
    user.tokens[command.token_id] = Token(command.token_id, command.token_hash, command.at, command.expires_at)
    state.users.put(user)
    number = ascii_int(command.token_id, 16)
    state.dedup.keep(kind, command.request, number, command.at)
    return Applied(number, state.version)


def _token_problem(state: ClusterState, command: AddUser | AddToken) -> LogCommandRejected | None:
    if not TOKEN_ID.fullmatch(command.token_id) or command.token_id in state.users.by_token:
        return bad_field("token_id", command.token_id, "12 lower-case hex digits that no other token has")
    wrong = bad_digest("token_hash", command.token_hash)
    return wrong or range_problem("expires_at", command.expires_at, command.at, LATEST_AT)


def _permissions_problem(state: ClusterState, role: str, submits_for: tuple[str, ...]) -> LogCommandRejected | None:
    """Refuses an unknown role, or an unknown name among the users for whom somebody may submit jobs."""
    if role not in ROLES:
        return bad_field("role", role, ", ".join(ROLES))
    found = (find_user(state, name, "submits_for") for name in submits_for)
    return next((each for each in found if isinstance(each, LogCommandRejected)), None)


@handler
def set_user(state: ClusterState, command: SetUser) -> Applied | LogCommandRejected:
    """Changes the role of a user, or for whom they submit; it holds for all their tokens at once."""
    if known := state.dedup.find("user.set", command.request):
        return Applied(known.value, state.version)
    permissions = permissions_after(state, command)
    if isinstance(permissions, LogCommandRejected):
        return permissions
    user = state.users.by_name[command.name]
    user.role, user.submits_for = permissions
    state.dedup.keep("user.set", command.request, None, command.at)
    return Applied(None, state.version)


def permissions_after(state: ClusterState, command: SetUser) -> tuple[str, tuple[str, ...]] | LogCommandRejected:
    """Returns the role that a log command gives a user and for whom they then submit, or its refusal."""
    user = find_user(state, command.name)
    if isinstance(user, LogCommandRejected):
        return user
    role = user.role if command.role is None else command.role
    submits_for = user.submits_for if command.submits_for is None else tuple(dict.fromkeys(command.submits_for))
    return _permissions_problem(state, role, submits_for) or (role, submits_for)


@handler
def remove_user(state: ClusterState, command: RemoveUser) -> Applied | LogCommandRejected:
    """Removes a user, their tokens and schedules, and the permissions that name them."""
    if known := state.dedup.find("user.remove", command.request):
        return Applied(known.value, state.version)
    user = find_user(state, command.name)
    if isinstance(user, LogCommandRejected):
        return user
    for token_id in list(user.tokens):
        state.users.revoke(token_id)
    del state.users.by_name[user.name]
    for other in state.users.by_name.values():
        other.submits_for = tuple(name for name in other.submits_for if name != user.name)
    for host in state.hosts.values():
        if host.person == user.name:
            _change_host(state, host, "person", "", command.at)
    for name in schedules_of(state, user.name):
        drop_schedule(state, name, command.at)
    drop_reader(state, user.name)
    state.dedup.keep("user.remove", command.request, None, command.at)
    return Applied(None, state.version)


def schedules_of(state: ClusterState, name: str) -> tuple[str, ...]:
    """Returns the schedules that submit under a user's name, or that they have added for another."""
    return tuple(one.name for one in state.schedules.values() if name in (one.spec.user, one.submitted_by))


@handler
def revoke_tokens(state: ClusterState, command: RevokeTokens) -> Applied | LogCommandRejected:
    """Forgets one token of a user, or all."""
    if known := state.dedup.find("user.revoke", command.request):
        return Applied(known.value, state.version)
    revoked = tokens_to_revoke(state, command)
    if isinstance(revoked, LogCommandRejected):
        return revoked
    for token_id in revoked:
        state.users.revoke(token_id)
    numbers = tuple(ascii_int(token_id, 16) for token_id in revoked)
    state.dedup.keep("user.revoke", command.request, numbers, command.at)
    return Applied(numbers, state.version)


def tokens_to_revoke(state: ClusterState, command: RevokeTokens) -> list[str] | LogCommandRejected:
    """Returns the ids of the tokens that a log command revokes, or its refusal."""
    user = find_user(state, command.name)
    if isinstance(user, LogCommandRejected):
        return user
    if command.token_id is not None and command.token_id not in user.tokens:
        ids = ", ".join(user.tokens) or "none"
        return LogCommandRejected("unknown_token", f"{user.name} has no token with this id; theirs are: {ids}")
    return list(user.tokens) if command.token_id is None else [command.token_id]


@handler
def note_token_uses(state: ClusterState, command: NoteTokenUses) -> Applied | LogCommandRejected:
    """Moves the last use of tokens forward."""
    for token_id, used_at in command.uses.items():
        user = state.users.by_token.get(token_id)
        if user is not None and (user.tokens[token_id].used_at or 0.0) < used_at <= LATEST_AT:
            user.tokens[token_id].used_at = used_at
    return Applied(None, state.version)


# ---------------------------------------------------------------- their workstations


@handler
def set_host_user(state: ClusterState, command: SetHostUser) -> Applied | LogCommandRejected:
    """Says whose workstation a host is."""
    user = find_user(state, command.person, "person") if command.person else None
    return _set_of_host(state, command, "person", user if isinstance(user, LogCommandRejected) else command.person)


@handler
def pause_host(state: ClusterState, command: PauseHost) -> Applied | LogCommandRejected:
    """Pauses a host; its agent is told at once, and ends the pause on time by itself."""
    pause = pause_problem(command) or HostPause(command.at, command.until, command.by)
    return _set_of_host(state, command, "pause", pause)


def pause_problem(command: PauseHost) -> LogCommandRejected | None:
    """Refuses a pause whose end or name is out of range."""
    if len(command.by) > _MAX_BY:
        return bad_field("by", command.by, f"at most {_MAX_BY} characters")
    return None if command.until is None else range_problem("until", command.until, command.at, LATEST_AT)


@handler
def unpause_host(state: ClusterState, command: UnpauseHost) -> Applied | LogCommandRejected:
    """Ends the pause of a host, if it has one."""
    return _set_of_host(state, command, "pause", None)


def _set_of_host(
    state: ClusterState, command: SetHostUser | PauseHost | UnpauseHost, field: str, value: object
) -> Applied | LogCommandRejected:
    """Sets a field of the command's host, unless `value` is a refusal."""
    kind = str(command.__struct_config__.tag)
    if known := state.dedup.find(kind, command.request):
        return Applied(known.value, state.version)
    host = value if isinstance(value, LogCommandRejected) else host_that_stays(state, command.host)
    if isinstance(host, LogCommandRejected):
        return host
    _change_host(state, host, field, value, command.at)
    state.dedup.keep(kind, command.request, None, command.at)
    return Applied(None, state.version)


def _change_host(state: ClusterState, host: Host, field: str, value: object, at: float) -> None:
    """Sets one attribute of a host, and records an event if that changes it."""
    if getattr(host, field) != value:
        setattr(host, field, value)
        state.events.add("host.changed", at, host=host.name, detail={"fields": field})
        state.changes.hosts.add(host.name)


@handler
def add_sign_in(state: ClusterState, command: AddSignIn) -> Applied | LogCommandRejected:
    """Adds a sign-in, and forgets those that have expired.

    The state lists the sign-ins that hold, not those that have ended. So signing out only ever frees memory, and a
    sign-in that is dropped for any reason is refused.
    """
    if wrong := sign_in_problem(command):
        return wrong
    state.sign_ins = {key: one for key, one in state.sign_ins.items() if one.expires_at > command.at}
    siblings = [one for one in state.sign_ins.values() if one.parent == command.parent]
    if len(siblings) >= MAX_SIGN_INS:
        del state.sign_ins[siblings[0].id]
    state.sign_ins[command.id] = SignIn(command.id, command.parent, command.login, command.expires_at)
    return Applied(None, state.version)


def sign_in_problem(command: AddSignIn) -> LogCommandRejected | None:
    """Refuses a sign-in whose login or end is out of range."""
    if len(command.login) > _MAX_LOGIN:
        return bad_field("login", command.login, f"at most {_MAX_LOGIN} characters")
    return range_problem("expires_at", command.expires_at, 0.0, LATEST_AT)


@handler
def end_sign_in(state: ClusterState, command: EndSignIn) -> Applied | LogCommandRejected:
    """Forgets a sign-in."""
    if known := state.dedup.find("user.sign_out", command.request):
        return Applied(known.value, state.version)
    if wrong := sign_out_problem(state, command):
        return wrong
    del state.sign_ins[command.id]
    state.dedup.keep("user.sign_out", command.request, None, command.at)
    return Applied(None, state.version)


def sign_out_problem(state: ClusterState, command: EndSignIn) -> LogCommandRejected | None:
    """Refuses to end a sign-in that is not there."""
    if command.id in state.sign_ins:
        return None
    return LogCommandRejected("unknown_token", "there is no sign-in with this id; it may have ended already")
