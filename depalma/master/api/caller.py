"""`Caller`: who sent the request that is being served, and what that means for a job."""

from __future__ import annotations

import hashlib
from contextvars import ContextVar
from typing import TYPE_CHECKING, Literal

from msgspec import Struct

from depalma.master.api.route_permissions import Permission, Role
from depalma.model.api.quotes import Quotes
from depalma.model.data.data_sets import is_among

if TYPE_CHECKING:
    from aiohttp import web

    from depalma.master.api.problems import Problem
    from depalma.master.state.jobs import Job

#: A longer name is hashed in `scoped`, because a request id has no room for it.
_SCOPE_CHARACTERS = 32


class Caller(Struct, frozen=True, gc=False):
    """The identity and the rights that a token stands for. Equal callers may see and do the same."""

    role: Role
    kind: Literal["shared", "personal", "browser", "task", "machine"]
    token: str = ""  #: the token's id, as the audit log shows it; never the secret
    name: str = ""  #: empty for the shared token, whose holders say who they are
    proven: bool = False  #: the name is that of a user who was given a token
    others: str = "list"  #: what a user may do with other users' jobs: change, read, list
    submits_for: tuple[str, ...] = ()
    expires_at: float | None = None
    job: int = 0  #: for a task's token, the id of its job
    login: str = ""  #: for a browser that came by the shared token, the name that was given at its sign-in

    @property
    def claims_names(self) -> bool:
        """Whether the user names in the caller's requests are taken on trust, as they are with the shared token."""
        return self.role == "admin" and not self.proven

    @property
    def is_user_directly(self) -> bool:
        """Whether the caller is an authenticated user in person, and not one of that user's tasks."""
        return self.proven and self.kind != "task"

    @property
    def may_end(self) -> bool:
        """Whether the token can lose its permissions while the master runs."""
        return self.kind not in ("shared", "machine")

    def submits_as(self, wanted_user: str) -> str:
        """Returns the user who will own a job that this caller submits under the name `wanted_user`."""
        if self.claims_names:
            return wanted_user or self.login
        return wanted_user if wanted_user in self.submits_for else self.name

    def is_owner(self, user: str, submitted_by: str = "") -> bool:
        """Returns whether the caller owns a job or schedule with this user and submitter. Administrators own all."""
        if self.role != "user":
            return self.role == "admin"
        return user == self.name or (submitted_by == self.name and user in self.submits_for)

    def is_reader(self, user: str, submitted_by: str = "", readers: tuple[str, ...] = ()) -> bool:
        """Returns whether the caller may read a job of this user and submitter, which has these `readers`."""
        return self.reads_all or self.is_owner(user, submitted_by) or self._is_among(readers)

    def reads_data(self, user: str, readers: tuple[str, ...]) -> bool:
        """Returns whether the caller may read a data set of this user, which has these `readers`.

        The shared token's data sets have no user. Its own tasks read them, so that they can submit jobs on them.
        """
        return self.is_reader(user, readers=readers) or (not user and self.kind == "task" and not self.proven)

    def _is_among(self, names: tuple[str, ...]) -> bool:
        """Returns whether these names, or `all`, admit the caller. They never admit a viewer."""
        return self.role == "user" and is_among(self.name, names)

    @property
    def reads_all(self) -> bool:
        """Whether the caller may read every job."""
        return self.role == "admin" or (self.role == "user" and self.others != "list")

    def owns(self, job: Job) -> bool:
        """Returns whether the caller may enter the job and add tasks to it."""
        return self.is_owner(job.spec.user, job.submitted_by)

    def may_read(self, job: Job) -> bool:
        """Returns whether the caller may see the job's command line, output and results."""
        return self.is_reader(job.spec.user, job.submitted_by, job.spec.readers)

    def quotes(self, job: Job) -> Quotes:
        """Returns what sentences about the job may quote to the caller."""
        return Quotes(job=self.may_read(job), code_log=self.reads_all)

    def may_forward(self, job: Job) -> bool:
        """Returns whether the caller may connect to the ports that the job has declared."""
        return self.owns(job) or self._is_among(job.spec.share)

    def stream_key(self, job: Job, key: str) -> str:
        """Returns the key of an exec session or a tunnel into a job, prefixed with the caller's name.

        A guest, with whom the job's ports are only shared, gets another key than an owner. So a former administrator,
        who is now only a guest, cannot resume a shell that they opened earlier.
        """
        return self.scoped(key if self.owns(job) else f"{key}-guest")

    def may_control(self, job: Job) -> bool:
        """Returns whether the caller may cancel, hold or change the job."""
        return self.owns(job) or (self.role == "user" and self.others == "change")

    def scoped(self, key: str) -> str:
        """Prefixes a key that the client has chosen with the caller's name, so that users cannot use each other's keys.

        Clients' keys are printable and the separator is not, so no key can imitate a prefix. The shared token has no
        name, and its keys stay as they are.
        """
        if self.claims_names:
            return key
        name = self.name
        if len(name) > _SCOPE_CHARACTERS or "\1" in name:
            name = "#" + hashlib.blake2b(name.encode(), digest_size=16).hexdigest()
        return f"{name}\1{key}"


class ServedRequest(Struct):
    """What checks and the audit log need to know of the request that is being served."""

    request: web.Request
    permission: Permission
    token: str
    archived: Job | None = None  #: the job in its path, if that came from the archive
    streamed_job: int = 0  #: the id of the job into which the request relays a stream
    read_job: int = 0  #: the id of the job in its path, if the request needs the right to read that
    answering: bool = False  #: the response has begun
    ended_by: Problem | None = None  #: why `Access` has cancelled the handler


SERVED: ContextVar[ServedRequest] = ContextVar("served")
#: The caller of a route that needs no token: sees what a viewer sees.
NOBODY = Caller("viewer", "machine")
#: The caller of the current request. `Api` reads it itself, so no handler can forget permissions or redaction.
CALLER: ContextVar[Caller] = ContextVar("caller", default=NOBODY)
