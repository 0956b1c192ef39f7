"""Admits requests by the permission of their route, and ends open requests whose token has become invalid.

Checking a token once, against this master's state, would be wrong in both directions. A follower may not have applied a
token or a role that was created a moment ago, and a download or a stream may stay open long after its token was
revoked. So a master that would refuse a token first catches up with the leader and checks again, and the tokens of open
requests are checked on a timer, which cancels their handlers. Checking only when the state changes would not do,
because tokens also expire by the clock. Writes are never cancelled, as that would leave their outcome unknown:
`Api.permitted` checks their token again just before the log command is proposed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from aiohttp import web
from msgspec import Struct

from depalma.common.http_server import abort
from depalma.common.security.tokens import BROWSER, PERSONAL, TASK
from depalma.master.api.auth import Authentication, UnknownToken, bearer_token
from depalma.master.api.caller import CALLER, SERVED, Caller, ServedRequest
from depalma.master.api.permissions import check_host, check_job, check_role, logins_of
from depalma.master.api.problems import Problem
from depalma.master.api.route_permissions import Permission
from depalma.master.api.services import Services
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_matches import JobQuery
from depalma.model.submission.job_names import is_job_name
from depalma.model.text.names import spellings

#: How often the tokens of open requests are checked.
CHECK_S = 0.2
#: Prefixes of the tokens whose validity depends on the replicated state, in which a follower may lag.
_OF_THE_STATE = (f"{PERSONAL}_", f"{BROWSER}_", f"{TASK}_")
#: The permissions that depend on who owns the job in the request's path.
_OF_A_JOB = (Permission.OUTPUT, Permission.CONTROL, Permission.ENTER, Permission.FORWARD)


class _Watched(Struct):
    """An open request whose token is checked periodically."""

    caller: Caller
    served: ServedRequest
    transport: asyncio.Transport | None

    def abort(self, _: object) -> None:
        """Aborts the request's connection. It is a done callback of the handler's task, and ignores that argument."""
        abort(self.transport)


def own_names() -> tuple[str, ...]:
    """Returns the spellings of the caller's name. With the shared token, that is the login in the request, if any."""
    caller = CALLER.get()
    if not caller.claims_names:
        return (caller.name,)
    login = caller.login or next(iter(logins_of(SERVED.get().request)), "")
    return spellings(login) if login else ()


def own_jobs_test() -> Callable[[Job], bool]:
    """Returns a test of whether a job has the caller as its user or submitter, whatever the caller's rights are."""
    users = own_names()
    logins = users if CALLER.get().claims_names else ()  # Other tokens have no right to a job because of its login.
    # A task's name is empty if its job has no user, and so is `submitted_by` in all jobs of the shared token.
    submitters = set(users) - {""}
    return lambda job: job.spec.user in users or job.submitted_by in submitters or job.login in logins


def parents_in_order(task: str) -> Iterable[str | None]:
    """Returns where a name is looked for, as values of `JobQuery.parent`; the first with a match wins.

    These are the jobs that the calling `task` has submitted, those that no task has, and all. A token names only the
    task's job, which stands in if the request does not give the task.
    """
    return dict.fromkeys((task or str(CALLER.get().job or ""), "", None))


def name_queries(task: str) -> list[JobQuery]:
    """Returns the jobs among which the newest of a name is looked for, in order.

    Jobs of other users do not count, or anybody could redirect a command by submitting a job of the same name.
    """
    return [JobQuery(user=next(iter(own_names()), None), parent=parent) for parent in parents_in_order(task)]


class Access:
    """Decides for one master which requests are served.

    `catch_up` returns once this master has applied every acknowledged change of tokens and roles.
    """

    def __init__(
        self, services: Services, authentication: Authentication, catch_up: Callable[[], Awaitable[None]]
    ) -> None:
        self._services = services
        self._authentication = authentication
        self._catch_up = catch_up
        self._watched: dict[asyncio.Task[object], _Watched] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def admit(
        self, request: web.Request, permission: Permission, token: str | None = None, *, watch: bool = True
    ) -> None:
        """Authenticates a request, checks the caller's role, and sets CALLER and SERVED for the current asyncio task.

        With `watch`, the task is cancelled when the token expires, is revoked or changes its rights. `token` replaces
        the one in the Authorization header.

        Errors: Problem of status 401, not_authorised, no_leader.
        """
        token = bearer_token(request) if token is None else token
        served = ServedRequest(request, permission, token)
        SERVED.set(served)
        if not permission.roles:
            return
        try:
            caller = self._authentication.by_request(request, token)
            check_role(caller, permission, request)
        except Problem as problem:
            # This master may not have applied a new token or role yet. An expired token, or one that does not depend on
            # the state, cannot become valid by catching up.
            if problem.code == "token_expired" or not token.startswith(_OF_THE_STATE):
                raise
            await self._catch_up()
            caller = self._authentication.by_request(request, token)
            check_role(caller, permission, request)
        CALLER.set(caller)
        if watch and caller.may_end and (task := asyncio.current_task()) is not None:
            self._watched[task] = _Watched(caller, served, request.transport)
            # The watch ends with the task, not with the handler: a file is sent after the handler has returned.
            task.add_done_callback(self._forget)
            self._timer = self._timer or task.get_loop().call_later(CHECK_S, self._check_watched)

    async def identify(self, token: str) -> Caller:
        """Returns the caller that a token stands for. Catches up with the leader before it calls a token unknown.

        Errors: Problem of status 401, no_leader; ConsensusError.
        """
        try:
            return self._authentication.by_token(token)
        except UnknownToken:
            if not token.startswith(_OF_THE_STATE):
                raise
        await self._catch_up()
        return self._authentication.by_token(token)

    def authorise(self, caller: Caller, permission: Permission, request: web.Request) -> None:
        """Sets and checks the caller as the middleware would, so that a read handler can be called directly.

        Errors: Problem not_authorised.
        """
        CALLER.set(caller)
        SERVED.set(ServedRequest(request, permission, ""))
        if permission.roles:
            check_role(caller, permission, request)
        self.check_subject(permission, request)

    def check_subject(self, permission: Permission, request: web.Request) -> None:
        """Checks that the caller has the permission for the job or the host that the request's path names.

        Errors: Problem not_authorised.
        """
        if permission in _OF_A_JOB:
            if (job := self.job_in_path(request)) is not None:
                check_job(CALLER.get(), permission, job)
                if permission is Permission.OUTPUT:
                    SERVED.get().read_job = job.id
        elif permission is Permission.HOST:
            check_host(CALLER.get(), self._services.machine.state, request.match_info["host"])

    def job_in_path(self, request: web.Request) -> Job | None:
        """Returns the job that the path names by id, by name, as `last` or through a task; None if there is none."""
        path = request.match_info
        text = path.get("job") or path.get("task", "").rpartition(".")[0]
        if text == "last":
            return self.last_job()
        if is_job_name(text):
            return self.job_named(text)
        return self._services.machine.state.jobs.get(int(text)) if text.isdecimal() and len(text) < 20 else None

    def last_job(self, task: str = "") -> Job | None:
        """Returns the newest job that the caller owns or has submitted; anybody's for a viewer or a nameless caller.

        What a task has submitted counts only for that `task`, and comes first there.
        """
        is_own = own_jobs_test() if own_names() and CALLER.get().role != "viewer" else None
        return self._newest(is_own, (JobQuery(parent=one) for one in parents_in_order(task) if one is not None))

    def job_named(self, name: str) -> Job | None:
        """Returns the caller's newest job of that name in the state; anybody's for a caller without a name."""
        names = spellings(name)
        return self._newest(lambda job: job.spec.name in names, name_queries(""))

    def _newest(self, fits: Callable[[Job], bool] | None, queries: Iterable[JobQuery]) -> Job | None:
        """Returns the newest job that fits, by the first of the queries that has one."""
        jobs = self._services.machine.state.jobs.values()
        return next((job for query in queries for job in filter(query.predicate(), filter(fits, reversed(jobs)))), None)

    def confirm(self, caller: Caller, token: str) -> None:
        """Checks that a token is still valid, and still has the rights that `caller` had when the request began.

        Errors: Problem of status 401, rights_changed.
        """
        if self._authentication.by_token(token) != caller:
            raise Problem("rights_changed", "your permissions were changed while the request was open; ask again")

    def confirm_open(self, caller: Caller, served: ServedRequest) -> None:
        """Checks that an open request may go on: its token is valid, and the caller may still reach or read its job.

        Errors: those of `confirm`, Problem not_authorised.
        """
        self.confirm(caller, served.token)
        if (job := self._services.machine.state.jobs.get(served.streamed_job)) is not None:
            check_job(caller, Permission.FORWARD, job)
        if (job := self._services.machine.state.jobs.get(served.read_job)) is not None:
            check_job(caller, Permission.OUTPUT, job)

    def _forget(self, task: asyncio.Task[object]) -> None:
        self._watched.pop(task, None)

    def _check_watched(self) -> None:
        """Cancels the handlers of open requests whose token or permission has ended, and restarts the timer.

        If the response has not begun, the middleware sends the problem in `ended_by`. Otherwise it is too late for an
        error response, and the connection is aborted.
        """
        for task, watched in list(self._watched.items()):
            try:
                self.confirm_open(watched.caller, watched.served)
            except Problem as problem:
                del self._watched[task]
                if not watched.served.answering:
                    watched.served.ended_by = problem
                else:
                    # Abort only after the task has ended, because it may still be sending a file to the socket.
                    task.add_done_callback(watched.abort)
                task.cancel()
        self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check_watched) if self._watched else None
