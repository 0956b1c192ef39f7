"""The plain requests of which the routes are made."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from depalma.client.http.transport import JSON, Request, Response, with_query

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall


def ask(
    path: str,
    params: Mapping[str, object] = {},
    *,
    wait_s: float | None = None,
    extra_time_s: float = 0.0,
    raw: bool = False,
) -> ApiCall[Response]:
    """Returns the response to `GET path`. Parameters that are None are left out.

    `wait_s` makes it a long poll, which the master may hold for so long. `extra_time_s` only lengthens the timeout, for
    an answer that is slow. With `raw`, a refusal is returned and not raised.
    """
    if wait_s is not None:
        params = {**params, "wait": f"{wait_s:.3f}s"}
    return (yield Request("GET", with_query(path, params), wait_s=(wait_s or 0.0) + extra_time_s, raw=raw))


def get(
    path: str, params: Mapping[str, object] = {}, *, wait_s: float | None = None, extra_time_s: float = 0.0
) -> ApiCall[Any]:
    """Returns the decoded answer to `GET path`; see `ask`."""
    return (yield from ask(path, params, wait_s=wait_s, extra_time_s=extra_time_s)).json()


def get_unless_refused(path: str, params: Mapping[str, object] = {}) -> ApiCall[Any]:
    """Returns the decoded answer to `GET path`, or None if the master refuses the request."""
    answer = yield from ask(path, params, raw=True)
    return answer.json() if answer.status == 200 else None


def send(
    method: str, path: str, body: object = None, params: Mapping[str, object] = {}, *, extra_time_s: float = 0.0
) -> ApiCall[Any]:
    """Returns the decoded answer to a write, which takes effect once however often it has to be sent.

    `extra_time_s` lengthens the timeout, for a write that is slow.
    """
    data = b"" if body is None else _encoded(body)
    answer = yield Request(method, with_query(path, params), data, JSON if data else "", wait_s=extra_time_s)
    return answer.json()


def _encoded(body: object) -> bytes:
    """Returns a body as JSON: by the standard library if that can, because msgspec is slow to import."""
    try:
        return json.dumps(body, ensure_ascii=False, allow_nan=False).encode()
    except (TypeError, ValueError):
        import msgspec  # Only bodies with structs, bytes or infinite numbers pay for this import.

        return msgspec.json.encode(body)
