"""Users, their tokens and the audit log, as the HTTP interface shows them. [pure]"""

from __future__ import annotations

from msgspec import Struct

ROLES = ("viewer", "user", "admin")
#: How long a token is valid unless another time is asked for.
VALID_S = 365 * 86_400.0
#: What stands in place of a text that the caller may not see.
HIDDEN = "(hidden)"
#: The id of the shared token.
SHARED = "shared"


class TokenView(Struct, frozen=True, kw_only=True):
    id: str
    created_at: float
    expires_at: float
    used_at: float | None  #: after a restart of masters up to an hour too early; None = never


class UserView(Struct, frozen=True, kw_only=True):
    name: str
    role: str  #: viewer, user, admin
    submits_for: tuple[str, ...]  #: users in whose name this one may submit
    hosts: tuple[str, ...]  #: their workstations
    created_at: float
    tokens: tuple[TokenView, ...]
    actions: tuple[str, ...] = ()  #: what the caller can do now: set, token, revoke, remove


class NewToken(Struct, frozen=True, kw_only=True):
    """A personal token; it is not shown again."""

    name: str
    role: str
    id: str
    token: str
    expires_at: float

    def __repr__(self) -> str:
        """Leaves the token out, so that it gets into no log and no notebook by accident."""
        return f"NewToken(name={self.name!r}, role={self.role!r}, id={self.id!r}, expires_at={self.expires_at})"


class UserRemoval(Struct, frozen=True):
    """The jobs of a removed user, which go on, and the schedules that were removed with them."""

    jobs: tuple[int, ...]
    schedules: tuple[str, ...]


class Identity(Struct, frozen=True, kw_only=True):
    """What the caller's token stands for."""

    name: str  #: empty for the shared token
    role: str
    proven: bool  #: False: names are unauthenticated
    kind: str  #: shared, personal, browser, task
    token: str  #: its id
    expires_at: float | None
    others: str  #: what users may do with other users' jobs: change, read, list
    submits_for: tuple[str, ...]
    hosts: tuple[str, ...]
    has_people: bool  #: whether the cluster has any users
    login: str = ""  #: for a browser that came by the shared token, the name that was given at its sign-in


class AuditView(Struct, frozen=True, gc=False):
    """One entry of the audit log; the fields are the columns of the export."""

    index: int  #: the version of the state that it made; rises, with gaps
    at: float
    person: str
    proven: bool  #: False: the name is unauthenticated
    token: str  #: its id, `shared`, either of them with `/browser`, `job/42`, or `invitation`
    address: str
    action: str  #: `job.submit`, `host.drain`, …
    target: str  #: ids of jobs, or a name
    detail: str  #: a JSON object of the values that were set, or empty


class AuditPage(Struct, frozen=True):
    """Entries, in the order that was asked for. A page may be empty and still name a next one."""

    entries: list[AuditView]
    next: int | None = None  #: what to give as `after` for the next page; None = this is the last one
    notes: list[str] = []  #: why entries may be missing
