"""/v1/users and /v1/whoami: users, their roles and their tokens."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Collection, Mapping

from aiohttp import web
from msgspec import Struct

from depalma.common.security.tokens import personal_token, token_hash
from depalma.consensus import ConsensusError
from depalma.master.api.context import Api, now
from depalma.master.api.master_status import master_statuses
from depalma.master.api.permissions import refusal
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem, accepted, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.setting_previews import of_settings, time_text
from depalma.master.state.commands import (
    AddToken,
    AddUser,
    Applied,
    NoteTokenUses,
    RemoveUser,
    RevokeTokens,
    SetUser,
)
from depalma.master.state.handlers.users import (
    TOKEN_ID,
    find_user,
    has_room_for_token,
    new_user_problem,
    permissions_after,
    schedules_of,
    tokens_to_revoke,
    user_for_token,
    user_name_problem,
)
from depalma.master.state.users import User
from depalma.model.api.previews import Preview
from depalma.model.api.users import VALID_S, Identity, NewToken, TokenView, UserRemoval, UserView
from depalma.model.attempts.ports import ALL_USERS
from depalma.model.text.amounts import counted
from depalma.model.text.id_lists import ids_text

log = logging.getLogger(__name__)

MAX_VALID_S = 100 * VALID_S
NOTE_USES_S = 3600.0


class UserToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    role: str = "user"
    submits_for: tuple[str, ...] = ()
    valid_s: float = VALID_S


class UserChange(Struct, frozen=True, forbid_unknown_fields=True):
    """Changes of a user. Fields that are not given stay as they are."""

    role: str | None = None
    submits_for: tuple[str, ...] | None = None


class TokenToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    valid_s: float = VALID_S


class UserList(Struct, frozen=True):
    users: list[UserView]


class TokensRevoked(Struct, frozen=True):
    revoked: list[str]  #: their ids


_ADD, _CHANGE, _TOKEN = BodyDecoder(UserToAdd), BodyDecoder(UserChange), BodyDecoder(TokenToAdd)


async def whoami(api: Api, request: web.Request) -> web.StreamResponse:
    """Says what the caller's token stands for."""
    caller = api.caller
    identity = Identity(
        name=caller.name,
        role=caller.role,
        proven=caller.proven,
        kind=caller.kind,
        token=caller.token,
        expires_at=caller.expires_at,
        others=caller.others,
        submits_for=caller.submits_for,
        hosts=_hosts_by_user(api).get(caller.name, ()) if caller.is_user_directly else (),
        has_people=bool(api.state.users.by_name),
        login=caller.login,
    )
    return api.reply(request, identity)


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the users by name; for all but administrators, only the caller."""
    uses, hosts = await _latest_uses(api), _hosts_by_user(api)
    users = [user for name, user in sorted(api.state.users.by_name.items()) if _is_in_charge(api, name)]
    return api.reply(request, UserList([_view(api, user, hosts, uses) for user in users]))


async def add(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds a user; the response has their first token."""
    wanted: UserToAdd = await api.parsed(request, _ADD)
    key, name = idempotency_key(request), _checked_name(wanted.name)
    if name == ALL_USERS:  # The state takes it, as older logs may have such a user.
        raise bad_field("name", name, "any other, since this one stands for everybody among readers and guests")
    command = AddUser(key, name, wanted.role, wanted.submits_for, *_token_fields(api, key, wanted.valid_s))

    def preview() -> Preview:
        refuse_if(new_user_problem(api.state, command))
        will = (
            f"{name} is added with the role {wanted.role}, and a token that is valid for {time_text(wanted.valid_s)}."
        )
        return Preview(will=[will], digest=digest_of())

    return _token_given(api, request, command, await execute_as_shown(api, request, command, preview, "user.add"))


async def add_token(api: Api, request: web.Request) -> web.StreamResponse:
    """Makes a further token for a user. The response has its secret."""
    wanted: TokenToAdd = await api.parsed(request, _TOKEN, optional=True)
    key, name = idempotency_key(request), _checked_name(request.match_info["user"])
    command = AddToken(key, name, *_token_fields(api, key, wanted.valid_s))

    def preview() -> Preview:
        user = accepted(user_for_token(api.state, command))
        will = f"{name}, who has the role {user.role}, gets a token that is valid for {time_text(wanted.valid_s)}."
        return Preview(will=[will], digest=digest_of(user.created_at, user.role))

    return _token_given(api, request, command, await execute_as_shown(api, request, command, preview, "user.token"))


def _token_fields(api: Api, key: str, valid_s: float) -> tuple[str, str, float, float]:
    """Returns the id, hash, expiry and creation time of a new token.

    The token is derived from the request id `key`, so a retried request can be given the same token without the state
    storing it.
    """
    if not 0 < valid_s <= MAX_VALID_S:
        raise bad_field("valid_s", valid_s, "more than 0 seconds, up to 100 years")
    token_id, at = secrets.token_hex(6), now()
    return token_id, token_hash(personal_token(api.services.secrets.raft_secret, token_id, key)), at + valid_s, at


def _token_given(api: Api, request: web.Request, command: AddUser | AddToken, applied: Applied) -> web.StreamResponse:
    """Replies with the token that a log command has created. A retry gets the same token."""
    token_id = f"{applied.value:012x}"  # For a retried request, this is the id that the first one has stored.
    user = api.state.users.by_token.get(token_id)
    if user is None or user.name != command.name:
        raise Problem(
            "rejected", "this Idempotency-Key was used for a token that is revoked or another's; take a new one"
        )
    token = personal_token(api.services.secrets.raft_secret, token_id, command.request)
    expires_at = user.tokens[token_id].expires_at
    made = NewToken(name=user.name, role=user.role, id=token_id, token=token, expires_at=expires_at)
    return api.reply(request, made, status=201, version=applied.version)


async def change(api: Api, request: web.Request) -> web.StreamResponse:
    """Changes the role of a user, or for whom they submit."""
    wanted: UserChange = await api.parsed(request, _CHANGE)
    name = _checked_name(request.match_info["user"])
    command = SetUser(idempotency_key(request), name, now(), wanted.role, wanted.submits_for)

    def preview() -> Preview:
        (role, others), user = accepted(permissions_after(api.state, command)), known_user(api, name)
        loses = []
        if user.role == "admin" != role:
            loses = ["That is you, and you cannot make yourself an administrator again."] * _is_caller(api, user)
            loses += _loss_of_last_admin(api, user, user.tokens)
        values = {"role": (user.role, role), "submits for": (user.submits_for, others)}
        return of_settings(name, values, user.created_at, loses=loses)

    applied = await execute_as_shown(api, request, command, preview, "user.set")
    view = _view(api, known_user(api, name), _hosts_by_user(api), api.authentication.used_at)
    return api.reply(request, view, version=applied.version)


async def remove(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes a user; the response names their jobs, which go on, and their schedules, which are gone."""
    name = _checked_name(request.match_info["user"])

    async def preview() -> Preview:
        return _preview_of_removal(api, known_user(api, name))

    await ask_first(api, request, preview, "user.remove")
    schedules = schedules_of(api.state, name)
    applied = await api.execute(RemoveUser(idempotency_key(request), name, now()))
    return api.reply(request, UserRemoval(tuple(_live_jobs(api, name)), schedules), version=applied.version)


def _live_jobs(api: Api, name: str) -> list[int]:
    """Returns the jobs that run or wait under a user's name, or that the user has submitted for another."""
    return [job.id for job in api.state.jobs.values() if name in (job.spec.user, job.submitted_by) and not job.is_final]


def _preview_of_removal(api: Api, user: User) -> Preview:
    """Returns what goes with a user, and what stays."""
    name, jobs, hosts = user.name, _live_jobs(api, user.name), _hosts_by_user(api).get(user.name, ())
    will = [f"{name} loses {counted(len(user.tokens), 'token')}, and is no longer a reader of jobs and data sets."]
    will += [f"{host} will be nobody's workstation." for host in hosts]
    loses = ["That is you, so your own token ends."] * _is_caller(api, user)
    loses += _loss_of_last_admin(api, user, user.tokens)
    for schedule in schedules_of(api.state, name):
        loses.append(f"The schedule {schedule} of {api.state.schedules[schedule].spec.user} is removed.")
    will_not = [f"The jobs of {name} go on until somebody cancels them (ids: {ids_text(jobs)})."] * bool(jobs)
    return Preview(will=will, loses=loses, will_not=will_not, digest=digest_of(user.created_at, hosts, loses))


def _is_caller(api: Api, user: User) -> bool:
    return api.caller.proven and api.caller.name == user.name


def _loss_of_last_admin(api: Api, user: User, ending: Collection[str]) -> list[str]:
    """Returns a sentence if these tokens of a user are the last valid ones of any administrator."""
    at, admins = now(), (each for each in api.state.users.by_name.values() if each.role == "admin")
    valid = {token.id for admin in admins for token in admin.tokens.values() if token.expires_at > at}
    if not valid or valid.difference(ending):
        return []
    return [f"{user.name} is the last administrator. After this, only the shared token can manage the cluster."]


async def revoke(api: Api, request: web.Request) -> web.StreamResponse:
    """Revokes the token of a user that has this `id`, or all of them."""
    name, token_id = request.match_info["user"], request.query.get("id")
    if not _is_in_charge(api, name):
        raise refusal("you may revoke only your own tokens; ask an administrator")
    if token_id is not None and not TOKEN_ID.fullmatch(token_id):  # not quoted: it may be the token itself
        raise Problem("bad_field", "id: allowed: the 12 digits and letters that `depalmactl user ls` shows")
    command = RevokeTokens(idempotency_key(request), _checked_name(name), token_id, now())

    def preview() -> Preview:
        ids, user = accepted(tokens_to_revoke(api.state, command)), known_user(api, name)
        own = api.caller.token.partition("/")[0]  # A browser's token ends with the one that it came by.
        loses = ["You are using such a token now, so your own access ends."] * (own in ids)
        loses += _loss_of_last_admin(api, user, ids)
        digest = digest_of(ids, loses)
        if not ids:
            return Preview(will_not=[f"{name} has no tokens."], digest=digest)
        will = f"{name} loses {len(ids)} of {counted(len(user.tokens), 'token')}, and the pages, streams and shells"
        return Preview(will=[f"{will} that are open with them. Jobs go on."], loses=loses, digest=digest)

    applied = await execute_as_shown(api, request, command, preview, "user.revoke")
    assert isinstance(applied.value, tuple | list)
    return api.reply(request, TokensRevoked([f"{number:012x}" for number in applied.value]), version=applied.version)


def _is_in_charge(api: Api, name: str) -> bool:
    """Returns whether the caller may see and revoke a user's tokens: as that user, or as an administrator."""
    caller = api.caller
    return caller.role == "admin" or (caller.is_user_directly and caller.name == name)


def _checked_name(name: str) -> str:
    """Returns the name, if a user may have it. Errors: Problem."""
    if wrong := user_name_problem("name", name):
        raise Problem(wrong.code, wrong.message)
    return name


def _hosts_by_user(api: Api) -> dict[str, tuple[str, ...]]:
    found: dict[str, list[str]] = {}
    for host in api.state.hosts.values():
        found.setdefault(host.person, []).append(host.name)
    return {user: tuple(hosts) for user, hosts in found.items()}


def known_user(api: Api, name: str, field: str = "name") -> User:
    """Returns the user of a name. Errors: Problem unknown_user, bad_field."""
    return accepted(find_user(api.state, name, field))


def _actions(api: Api, user: User) -> tuple[str, ...]:
    """Returns what the caller can do to a user now, without what would change nothing."""
    is_admin = api.caller.role in Permission.ADMIN.roles
    possible = {
        "set": is_admin,
        "token": is_admin and has_room_for_token(user, now()),
        "revoke": _is_in_charge(api, user.name) and bool(user.tokens),
        "remove": is_admin,
    }
    return tuple(action for action, is_possible in possible.items() if is_possible)


def _view(api: Api, user: User, hosts: Mapping[str, tuple[str, ...]], uses: Mapping[str, float]) -> UserView:
    tokens = tuple(
        TokenView(
            id=one.id, created_at=one.created_at, expires_at=one.expires_at, used_at=uses.get(one.id, one.used_at)
        )
        for one in user.tokens.values()
    )
    return UserView(
        name=user.name,
        role=user.role,
        submits_for=user.submits_for,
        hosts=hosts.get(user.name, ()),
        created_at=user.created_at,
        tokens=tokens,
        actions=_actions(api, user),
    )


# ---------------------------------------------------------------- when tokens were last used


async def _latest_uses(api: Api) -> dict[str, float]:
    """Returns when each token was last used at any master, for those uses that are newer than the state's record."""
    uses: dict[str, float] = {}
    for status in await master_statuses(api):
        for token_id, at in status.token_uses.items():
            user = api.state.users.by_token.get(token_id)
            if user is not None and at > uses.get(token_id, user.tokens[token_id].used_at or 0.0):
                uses[token_id] = at
    return uses


async def note_uses(api: Api) -> None:
    """Commits when each token was last used in one log command, if this master leads and there are new uses.

    Every master also drops the times of tokens that have ceased to exist.
    """
    known, authentication = api.state.users.by_token, api.authentication
    authentication.used_at = {token_id: at for token_id, at in authentication.used_at.items() if token_id in known}
    if known and api.leads and (uses := await _latest_uses(api)):
        try:
            await api.services.execute(NoteTokenUses(uses, now()))
        except ConsensusError as error:
            log.info("the last uses of tokens are left to the next leader: %s", error)


async def keep_noting_uses(api: Api) -> None:
    """Records once an hour when each token was last used, until it is cancelled."""
    while True:
        await asyncio.sleep(NOTE_USES_S)
        await note_uses(api)


ROUTES = (
    Route("GET", "/v1/whoami", Permission.VIEW, whoami, Mode.READ, "Show what the token stands for", query=READ_QUERY,
          returns=Identity),
    Route("GET", "/v1/users", Permission.SELF, listing, Mode.READ, "List users and their tokens", query=READ_QUERY,
          returns=UserList),
    Route("POST", "/v1/users", Permission.ADMIN, add, Mode.WRITE, "Add a user; the token is shown only once",
          query=PREVIEW_QUERY, body=_ADD, returns=NewToken, status=201),
    Route("PATCH", "/v1/users/{user}", Permission.ADMIN, change, Mode.WRITE, "Change the permissions of a user",
          query=PREVIEW_QUERY, body=_CHANGE, returns=UserView),
    Route("DELETE", "/v1/users/{user}", Permission.ADMIN, remove, Mode.WRITE, "Remove a user", query=PREVIEW_QUERY,
          returns=UserRemoval),
    Route("POST", "/v1/users/{user}/tokens", Permission.ADMIN, add_token, Mode.WRITE,
          "Make a further token; it is shown only once", query=PREVIEW_QUERY, body=_TOKEN, returns=NewToken,
          status=201),
    Route("DELETE", "/v1/users/{user}/tokens", Permission.SELF, revoke, Mode.WRITE,
          "Revoke one token of a user, or all", query=PREVIEW_QUERY | {"id"}, returns=TokensRevoked),
)  # fmt: skip
