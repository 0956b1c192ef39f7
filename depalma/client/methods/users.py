"""Methods of both clients about users, their workstations, and the audit log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from depalma.client.api_call import ApiCall, api_method
from depalma.client.calls import listed, send, typed
from depalma.client.credentials import log_warning
from depalma.client.http.transport import segment, with_query
from depalma.client.job_fields import texts
from depalma.client.login import login_name
from depalma.model import HostView
from depalma.model.users import VALID_S, AuditPage, AuditView, Identity, NewToken, UserRemoval, UserView


class UsersMethods:
    """Who may do what, and who did it."""

    @api_method
    def whoami(self) -> ApiCall[Identity]:
        """Returns what this client's token stands for."""
        return (yield from typed("/v1/whoami", Identity))

    @api_method
    def users(self) -> ApiCall[list[UserView]]:
        """Returns the users with the ids of their tokens; unless you are an administrator, only yourself."""
        return (yield from listed("/v1/users", "users", UserView))

    @api_method
    def add_user(
        self, name: str, *, role: str = "user", valid_s: float = VALID_S, submits_for: Sequence[str] = ()
    ) -> ApiCall[NewToken]:
        """Adds a user as `viewer`, `user` or `admin`; returns their token, which is not shown again."""
        body = {"name": name, "role": role, "valid_s": valid_s, "submits_for": texts("submits_for", submits_for)}
        return msgspec.convert((yield from send("POST", "/v1/users", body)), NewToken)

    @api_method
    def set_user(
        self, name: str, *, role: str | None = None, submits_for: Sequence[str] | None = None
    ) -> ApiCall[UserView]:
        """Changes what is given, for all tokens of the user at once."""
        body = {"role": role, "submits_for": None if submits_for is None else texts("submits_for", submits_for)}
        return msgspec.convert((yield from send("PATCH", _path(name), body)), UserView)

    @api_method
    def remove_user(self, name: str) -> ApiCall[UserRemoval]:
        """Removes a user with all tokens and schedules; returns those schedules, and their jobs, which go on."""
        return msgspec.convert((yield from send("DELETE", _path(name), None)), UserRemoval)

    @api_method
    def add_token(self, name: str, *, valid_s: float = VALID_S) -> ApiCall[NewToken]:
        """Returns a further token of a user, which is not shown again; the others stay valid."""
        return msgspec.convert((yield from send("POST", f"{_path(name)}/tokens", {"valid_s": valid_s})), NewToken)

    @api_method
    def revoke_tokens(self, name: str, token_id: str | None = None) -> ApiCall[list[str]]:
        """Ends one token of a user, or all, with their open streams and shells; returns the ids."""
        answer = yield from send("DELETE", with_query(f"{_path(name)}/tokens", {"id": token_id}), None)
        return list(answer["revoked"])

    @api_method
    def pause_host(self, name: str, *, for_s: float | None = None) -> ApiCall[HostView]:
        """Evicts the tasks of a host as if its owner were there, for a time or until `unpause_host`."""
        body = {"for_s": for_s, "by": login_name()}
        return msgspec.convert((yield from send("POST", f"/v1/hosts/{segment(name)}/pause", body)), HostView)

    @api_method
    def unpause_host(self, name: str) -> ApiCall[HostView]:
        """Ends `pause_host`; a pause that was given on the machine itself stays."""
        return msgspec.convert((yield from send("POST", f"/v1/hosts/{segment(name)}/unpause", None)), HostView)

    @api_method
    def audit(
        self,
        *,
        since: float | None = None,
        until: float | None = None,
        person: str | None = None,
        action: str | None = None,
    ) -> ApiCall[list[AuditView]]:
        """Returns who changed what from `since` on and before `until` (seconds since the epoch), oldest first.

        `action` is the beginning of one, such as `host.`. If entries may be missing, a warning is logged.
        """
        params = {"since": since, "until": until, "person": person, "action": action}
        pages = [(yield from _audit_page(params))]
        while pages[-1].next is not None:
            pages.append((yield from _audit_page({**params, "after": pages[-1].next})))
        for note in dict.fromkeys(note for page in pages for note in page.notes):
            log_warning(note)
        return [entry for page in pages for entry in page.entries]


def _audit_page(params: Mapping[str, object]) -> ApiCall[AuditPage]:
    """Returns one page; its `next` is `after` of the following one."""
    return (yield from typed("/v1/audit", AuditPage, {**params, "limit": 5000}))


def _path(name: str) -> str:
    return f"/v1/users/{segment(name)}"
