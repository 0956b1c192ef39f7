"""/v1/sign-ins: a browser gets a token of its own for a code that works once, so that no token stands in a link.

Sign-ins are in the replicated state, so that one that has ended is refused by every master.
Codes are in the leader's memory only: after a change of the leader they are void, never valid twice.
"""

from __future__ import annotations

import secrets

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from depalma.common.security.tokens import token_hash
from depalma.master.api.caller import CALLER
from depalma.master.api.context import Api, now
from depalma.master.api.permissions import refusal
from depalma.master.api.previews import PREVIEW_QUERY, digest_of, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import PUBLIC_BODY_BYTES, BodyDecoder, idempotency_key, read_body
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.schemas import PendingSignIn, SignedIn
from depalma.master.state.commands import AddSignIn, EndSignIn
from depalma.master.state.handlers.users import sign_in_problem, sign_out_problem
from depalma.model.api.previews import Preview
from depalma.model.text.names import normalised

CODE_VALID_S = 120.0
TOKEN_VALID_S = 12 * 3600.0


class SignInToBegin(Struct, frozen=True, forbid_unknown_fields=True):
    login: str = ""  #: with the shared token, the name for the audit log; the default is the client's login


class SignInCode(Struct, frozen=True):
    code: str
    expires_at: float


class CodeToRedeem(Struct, frozen=True, forbid_unknown_fields=True):
    code: str


class SignedOut(Struct, frozen=True):
    ended: bool = True


_BEGIN, _REDEEM = BodyDecoder(SignInToBegin), BodyDecoder(CodeToRedeem)


async def begin(api: Api, request: web.Request) -> web.StreamResponse:
    """Begins a sign-in, and returns a single-use code that a browser can exchange for its token."""
    caller = api.caller
    if caller.kind not in ("shared", "personal"):
        raise refusal(f"the token of a {caller.kind} cannot sign in; use your own (depalmactl ui)")
    given: SignInToBegin = await api.parsed(request, _BEGIN, optional=True)
    login = (normalised(given.login.strip()) or api.origin().login) if caller.claims_names else ""
    CALLER.set(replace(caller, login=login))  # The audit log has the name from this entry on.
    at, sign_in = now(), secrets.token_hex(16)
    expires_at = int(min(at + TOKEN_VALID_S, caller.expires_at or float("inf")))
    command = AddSignIn(sign_in, caller.token, login, float(expires_at), at)

    def preview() -> Preview:
        refuse_if(sign_in_problem(command))
        return Preview(will=["A code is made with which one browser gets your permissions."], digest=digest_of())

    await execute_as_shown(api, request, command, preview, lambda: False)
    code = secrets.token_hex(16)
    answer = SignedIn(api.authentication.for_browser(sign_in, caller.token, expires_at), expires_at)
    holding = api.state.sign_ins
    api.sign_in_codes = {
        key: one for key, one in api.sign_in_codes.items() if one.until > at and one.sign_in in holding
    }
    api.sign_in_codes[token_hash(code)] = PendingSignIn(sign_in, answer, at + CODE_VALID_S)
    return api.reply(request, SignInCode(code, at + CODE_VALID_S), status=201)


async def redeem(api: Api, request: web.Request) -> web.StreamResponse:
    """Exchanges a sign-in code for a browser token, and makes the code void."""
    given: CodeToRedeem = _REDEEM.decode(request, await read_body(request, PUBLIC_BODY_BYTES))
    pending = api.sign_in_codes.pop(token_hash(given.code), None)
    if pending is None or pending.until <= now():
        raise Problem("not_authenticated", "the link is not valid, or no longer; get a new one: depalmactl ui")
    api.authentication.by_token(pending.answer.token)  # the token that asked may have been revoked since
    return api.reply(request, pending.answer)


async def end(api: Api, request: web.Request) -> web.StreamResponse:
    """Ends a sign-in. Its id is shown nowhere but in its token, so whoever knows the id may end it."""
    command = EndSignIn(idempotency_key(request), request.match_info["id"], now())

    def preview() -> Preview:
        refuse_if(sign_out_problem(api.state, command))
        return Preview(will=["The browser that has this sign-in is signed out."], digest=digest_of())

    await execute_as_shown(api, request, command, preview, "user.sign_out")
    return api.reply(request, SignedOut())


ROUTES = (
    Route("POST", "/v1/sign-ins", Permission.VIEW, begin, Mode.WRITE, "Make a code with which a browser signs in, once",
          query=PREVIEW_QUERY, body=_BEGIN, returns=SignInCode, status=201),
    Route("POST", "/v1/sign-ins/redeem", Permission.ANYBODY, redeem, Mode.WRITE,
          "Exchange a code for a token of twelve hours", body=_REDEEM, returns=SignedIn),
    Route("DELETE", "/v1/sign-ins/{id}", Permission.VIEW, end, Mode.WRITE, "End the sign-in of a browser",
          query=PREVIEW_QUERY, returns=SignedOut),
)  # fmt: skip
