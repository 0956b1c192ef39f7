"""Methods of both clients about users, their workstations, and the audit log."""

from __future__ import annotations

from collections.abc import Sequence

from depalma.client.api_call import ApiCall, api_method
from depalma.client.connecting.login import log_warning
from depalma.client.decoding import decoded, decoded_rows
from depalma.client.routes import hosts as host_routes
from depalma.client.routes import users as user_routes
from depalma.client.submission.job_fields import texts
from depalma.model import HostView
from depalma.model.api.users import VALID_S, AuditView, Identity, NewToken, UserRemoval, UserView


class UsersMethods:
    """Users and their permissions, the pausing of workstations, and the audit log."""

    @api_method
    def whoami(self) -> ApiCall[Identity]:
        """Returns what this client's token stands for."""
        return decoded((yield from user_routes.whoami()), Identity)

    @api_method
    def users(self) -> ApiCall[list[UserView]]:
        """Returns the users with the ids of their tokens; unless you are an administrator, only yourself."""
        return decoded_rows((yield from user_routes.users()), UserView)

    @api_method
    def add_user(
        self, name: str, *, role: str = "user", valid_s: float = VALID_S, submits_for: Sequence[str] = ()
    ) -> ApiCall[NewToken]:
        """Adds a user as `viewer`, `user` or `admin`; returns their token, which is not shown again."""
        return decoded((yield from user_routes.add(name, role, valid_s, texts("submits_for", submits_for))), NewToken)

    @api_method
    def set_user(
        self, name: str, *, role: str | None = None, submits_for: Sequence[str] | None = None
    ) -> ApiCall[UserView]:
        """Changes the given permissions of a user, for all tokens of that user at once."""
        names = None if submits_for is None else texts("submits_for", submits_for)
        return decoded((yield from user_routes.change(name, role, names)), UserView)

    @api_method
    def remove_user(self, name: str) -> ApiCall[UserRemoval]:
        """Removes a user with the user's tokens and schedules.

        Returns those schedules, and the jobs, which continue.
        """
        return decoded((yield from user_routes.remove(name)), UserRemoval)

    @api_method
    def add_token(self, name: str, *, valid_s: float = VALID_S) -> ApiCall[NewToken]:
        """Returns a further token of a user, which is not shown again; the others stay valid."""
        return decoded((yield from user_routes.add_token(name, valid_s)), NewToken)

    @api_method
    def revoke_tokens(self, name: str, token_id: str | None = None) -> ApiCall[list[str]]:
        """Revokes one token of a user, or all, and closes their open streams and shells. Returns the tokens' ids."""
        return (yield from user_routes.revoke_tokens(name, token_id))

    @api_method
    def pause_host(self, name: str, *, for_s: float | None = None) -> ApiCall[HostView]:
        """Evicts the tasks of a host as if its owner were there, for a time or until `unpause_host`."""
        return decoded((yield from host_routes.pause(name, for_s)), HostView)

    @api_method
    def unpause_host(self, name: str) -> ApiCall[HostView]:
        """Ends `pause_host`; a pause that was given on the machine itself stays."""
        return decoded((yield from host_routes.unpause(name)), HostView)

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

        `action` is a part of the actions, such as `host.` or `cancel`. If entries may be missing, a warning is logged.
        """
        filters = {"since": since, "until": until, "person": person, "action": action}
        pages = [(yield from user_routes.audit_page(filters, None))]
        while (after := pages[-1]["next"]) is not None:
            pages.append((yield from user_routes.audit_page(filters, after)))
        for note in dict.fromkeys(note for page in pages for note in page["notes"]):
            log_warning(note)
        return [decoded(entry, AuditView) for page in pages for entry in page["entries"]]
