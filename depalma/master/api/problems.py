"""Error responses: `application/problem+json` with a stable `code` and a `detail` that names the cause."""

from __future__ import annotations

import http

import msgspec
from aiohttp import web
from msgspec import Struct

from depalma.master.state.commands import LogCommandRejected

#: HTTP status of each code; other codes, which the state may use, get 409.
STATUS: dict[str, int] = {
    "bad_field": 400,
    "bad_json": 400,
    "bad_digest": 400,
    "tls_needed": 400,
    "not_authenticated": 401,
    "token_expired": 401,
    "not_authorised": 403,
    "not_found": 404,
    "unknown_job": 404,
    "unknown_task": 404,
    "unknown_host": 404,
    "unknown_schedule": 404,
    "unknown_data": 404,
    "unknown_master": 404,
    "unknown_group": 404,
    "unknown_webhook": 404,
    "unknown_user": 404,
    "unknown_token": 404,
    "unknown_visit": 404,
    "unknown_code": 404,
    "unknown_blob": 404,
    "job_gone": 404,
    "result_gone": 404,
    "output_gone": 404,
    "log_unavailable": 404,
    "no_result": 404,
    "no_checkpoint": 404,
    "method_not_allowed": 405,
    "body_timeout": 408,
    "rejected": 409,
    "not_finished": 409,
    "not_packed": 409,
    "host_away": 409,
    "files_not_stored": 409,
    "events_gone": 410,
    "too_large": 413,
    "unsupported_encoding": 415,
    "not_leader": 421,
    "internal": 500,
    "busy": 503,
    "no_leader": 503,
    "no_majority": 503,
    "blob_unreachable": 503,
    "outcome_unknown": 503,
    "rights_changed": 503,
    "disk_full": 507,
}
_RETRY_AFTER_S = {"no_leader": 0.1, "outcome_unknown": 0.05, "no_majority": 0.5, "busy": 0.5}


class ProblemView(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The body of every error response."""

    title: str
    status: int
    detail: str
    code: str
    type: str = "about:blank"
    leader: str = ""
    retry_after_s: float | None = None
    oldest: int | None = None  #: events_gone: the oldest index that is kept
    cause: str = ""  #: log_unavailable: `files_removed` or `file_unreadable`, if it is one of these


class Problem(Exception):
    """Ends a request with an error response."""

    def __init__(
        self,
        code: str,
        detail: str,
        *,
        oldest: int | None = None,
        status: int | None = None,
        job: int = 0,
        cause: str = "",
    ) -> None:
        super().__init__(detail)
        self.code = code
        self.status = status or STATUS.get(code, 409)
        self.detail = detail
        self.oldest = oldest
        self.job = job  #: the one that an `unknown_job` is about, if it may have been forgotten
        self.cause = cause
        self.headers: dict[str, str] = {}

    def view(self, leader: str) -> ProblemView:
        """Returns the body; `leader` is the leader's base URL as far as known."""
        return ProblemView(
            title=http.HTTPStatus(self.status).phrase,
            status=self.status,
            detail=self.detail,
            code=self.code,
            leader=leader,
            retry_after_s=_RETRY_AFTER_S.get(self.code),
            oldest=self.oldest,
            cause=self.cause,
        )

    def response(self, leader: str) -> web.Response:
        headers = {"Content-Type": "application/problem+json", **self.headers}
        if self.status == 401:
            headers["WWW-Authenticate"] = 'Bearer realm="depalma"'
        if self.code in _RETRY_AFTER_S:
            headers["Retry-After"] = "1"
        # `type` is always included, although it is the default.
        body = msgspec.json.encode({"type": "about:blank", **msgspec.to_builtins(self.view(leader))})
        return web.Response(status=self.status, body=body, headers=headers)


def accepted[T](value: T | LogCommandRejected) -> T:
    """Returns what a check of the state has returned, unless that is a refusal. Errors: Problem."""
    if isinstance(value, LogCommandRejected):
        raise Problem(value.code, value.message)
    return value


def bad_field(field: str, value: object, allowed: str) -> Problem:
    """Returns the problem for an invalid value: names the field, the value, and what is allowed."""
    return Problem("bad_field", f"{field}: {shown(value)} given; allowed: {allowed}")


def shown(value: object, limit: int = 120) -> str:
    """Returns the value as text for a message, cut to `limit` characters."""
    text = repr(value)
    return text if len(text) <= limit else f"{text[: limit - 1]}…"
