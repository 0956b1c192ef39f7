"""/v1/sign-ins: a browser gets a token of its own for a code that works once, so that no token stands in a link.

Codes are in the leader's memory only: after a change of the leader they are void, never valid twice.
"""

from __future__ import annotations

import secrets

from aiohttp import web
from msgspec import Struct

from depalma.api.context import Api, now
from depalma.api.permissions import refusal
from depalma.api.problems import Problem
from depalma.api.request_parsing import BodyDecoder, read_body
from depalma.api.route import PUBLIC_BODY_BYTES, Mode, Permission, Route
from depalma.security.tokens import token_hash

CODE_VALID_S = 120.0
TOKEN_VALID_S = 12 * 3600.0
#: Of one token; a further code replaces the oldest.
_MAX_CODES = 100


class SignInCode(Struct, frozen=True):
    code: str
    expires_at: float


class CodeToRedeem(Struct, frozen=True, forbid_unknown_fields=True):
    code: str


class SignedIn(Struct, frozen=True):
    token: str
    expires_at: float


class PendingSignIn(Struct, frozen=True):
    """The browser token that a sign-in code can be exchanged for, and when the code expires."""

    parent: str  #: id of the token that asked for it
    answer: SignedIn
    until: float


_REDEEM = BodyDecoder(CodeToRedeem)


async def begin(api: Api, request: web.Request) -> web.StreamResponse:
    """Makes a single-use code that a browser can exchange for a token of its own."""
    caller = api.caller
    if caller.kind not in ("shared", "personal"):
        raise refusal(f"the token of a {caller.kind} cannot sign in; use your own (depalmactl ui)")
    await api.record("user.sign_in")
    at, code, pending = now(), secrets.token_hex(16), api.sign_ins
    # Drop the expired codes, and the caller's oldest ones beyond _MAX_CODES.
    own = [key for key, one in pending.items() if one.parent == caller.token]
    for key in {*own[: 1 - _MAX_CODES], *(key for key, one in pending.items() if one.until <= at)}:
        del pending[key]
    expires_at = int(min(at + TOKEN_VALID_S, caller.expires_at or float("inf")))
    answer = SignedIn(api.authentication.for_browser(caller, expires_at), expires_at)
    pending[token_hash(code)] = PendingSignIn(caller.token, answer, at + CODE_VALID_S)
    return api.reply(request, SignInCode(code, at + CODE_VALID_S), status=201)


async def redeem(api: Api, request: web.Request) -> web.StreamResponse:
    """Exchanges a sign-in code for a browser token, and makes the code void."""
    given: CodeToRedeem = _REDEEM.decode(request, await read_body(request, PUBLIC_BODY_BYTES))
    pending = api.sign_ins.pop(token_hash(given.code), None)
    if pending is None or pending.until <= now():
        raise Problem("not_authenticated", "the link is not valid, or no longer; get a new one: depalmactl ui")
    api.authentication.by_token(pending.answer.token)  # the token that asked may have been revoked since
    return api.reply(request, pending.answer)


ROUTES = (
    Route("POST", "/v1/sign-ins", Permission.VIEW, begin, Mode.WRITE, "Make a code with which a browser signs in, once",
          returns=SignInCode, status=201),
    Route("POST", "/v1/sign-ins/redeem", Permission.ANYBODY, redeem, Mode.WRITE,
          "Exchange a code for a token of twelve hours", body=_REDEEM, returns=SignedIn),
)  # fmt: skip
