"""The routes of users, their tokens, their sign-ins to the web UI, and the audit log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from depalma.client.http.transport import Request, segment
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        AuditPageJson,
        IdentityJson,
        NewTokenJson,
        SignInCodeJson,
        TokensRevokedJson,
        UserListJson,
        UserRemovalJson,
        UserViewJson,
    )


def whoami() -> ApiCall[IdentityJson]:
    """Returns whom the caller's token stands for."""
    return get("/v1/whoami")


def users() -> ApiCall[list[UserViewJson]]:
    """Returns all users to an administrator, and to anybody else only that user."""
    answer: UserListJson = yield from get("/v1/users")
    return answer["users"]


def add(name: str, role: str, valid_s: float, submits_for: Sequence[str]) -> ApiCall[NewTokenJson]:
    """Adds a user, and returns the user's first token, which cannot be read again."""
    return send("POST", "/v1/users", {"name": name, "role": role, "valid_s": valid_s, "submits_for": submits_for})


def change(name: str, role: str | None, submits_for: Sequence[str] | None) -> ApiCall[UserViewJson]:
    """Changes the permissions of a user. Those that are None keep their values."""
    return send("PATCH", _path(name), {"role": role, "submits_for": submits_for})


def remove(name: str) -> ApiCall[UserRemovalJson]:
    """Removes a user with the user's tokens and schedules. The user's jobs continue, and the answer names them."""
    return send("DELETE", _path(name))


def add_token(name: str, valid_s: float) -> ApiCall[NewTokenJson]:
    """Returns a further token of a user, which cannot be read again."""
    return send("POST", f"{_path(name)}/tokens", {"valid_s": valid_s})


def revoke_tokens(name: str, token_id: str | None) -> ApiCall[list[str]]:
    """Revokes one token of a user, or all if `token_id` is None. Returns the ids of the revoked tokens."""
    answer: TokensRevokedJson = yield from send("DELETE", f"{_path(name)}/tokens", params={"id": token_id})
    return answer["revoked"]


def sign_in() -> ApiCall[tuple[SignInCodeJson, str]]:
    """Returns a one-time code that signs a browser in as the caller, and the leader's URL if the answer names it."""
    answer = yield Request("POST", "/v1/sign-ins")
    return answer.json(), answer.headers.get("depalma-leader", "")


def audit_page(filters: Mapping[str, object], after: int | None) -> ApiCall[AuditPageJson]:
    """Returns one page of the audit log, oldest first. Its `next` is `after` for the following page."""
    return get("/v1/audit", {**filters, "after": after, "limit": 5000})


def _path(name: str) -> str:
    return f"/v1/users/{segment(name)}"
