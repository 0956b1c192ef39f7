"""Admits requests by the permission of their route, and ends open ones whose token has ended."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from aiohttp import web
from msgspec import Struct

from depalma.api.auth import UnknownToken, bearer_token
from depalma.api.caller import CALLER, SERVED, Caller, ServedRequest
from depalma.api.permissions import check_host, check_job, check_role, logins_of
from depalma.api.problems import Problem
from depalma.api.route_permissions import Permission
from depalma.http_server import abort
from depalma.leader.change_notifier import ANY
from depalma.model.job_names import is_job_name
from depalma.model.names import spellings
from depalma.security.tokens import BROWSER, PERSONAL, TASK
from depalma.state.jobs import Job

if TYPE_CHECKING:
    from depalma.api.context import Api

#: How often the tokens of open requests are checked. Not at changes of the state: tokens also end by the clock.
CHECK_S = 0.2
_CATCH_UP_S = 2.0
_OF_THE_STATE = (f"{PERSONAL}_", f"{BROWSER}_", f"{TASK}_")
_OF_A_JOB = (Permission.OUTPUT, Permission.CONTROL, Permission.ENTER, Permission.FORWARD)


class _Watched(Struct):
    caller: Caller
    served: ServedRequest
    transport: asyncio.Transport | None

    def abort(self, _: object) -> None:
        abort(self.transport)


def _own_names() -> tuple[str, ...]:
    """Returns the spellings of the caller's name. With the shared token, that is the login in the request, if any."""
    caller = CALLER.get()
    if not caller.claims_names:
        return (caller.name,)
    login = next(iter(logins_of(SERVED.get().request)), "")
    return spellings(login) if login else ()


class Access:
    """Decides for one master which requests are served."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._watched: dict[asyncio.Task[object], _Watched] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def admit(
        self, request: web.Request, permission: Permission, token: str | None = None, *, watch: bool = True
    ) -> None:
        """Sets the caller of this task, if its role has the permission; with `watch`, cancels the task when that ends.

        `token`: instead of the one in the header. Errors: Problem of status 401, not_authorised, no_leader.
        """
        token = bearer_token(request) if token is None else token
        served = ServedRequest(request, permission, token)
        SERVED.set(served)
        if not permission.roles:
            return
        try:
            caller = self._api.authentication.by_request(request, token)
            check_role(caller, permission, request)
        except Problem as problem:
            if problem.code == "token_expired" or not token.startswith(_OF_THE_STATE):
                raise
            await self._catch_up()
            caller = self._api.authentication.by_request(request, token)
            check_role(caller, permission, request)
        CALLER.set(caller)
        if watch and caller.may_end and (task := asyncio.current_task()) is not None:
            self._watched[task] = _Watched(caller, served, request.transport)
            # Not when the handler returns: a file is sent after that.
            task.add_done_callback(self._forget)
            self._timer = self._timer or task.get_loop().call_later(CHECK_S, self._check_watched)

    async def identify(self, token: str) -> Caller:
        """Returns whose token this is. Errors: Problem of status 401, no_leader; ConsensusError."""
        try:
            return self._api.authentication.by_token(token)
        except UnknownToken:
            if not token.startswith(_OF_THE_STATE):
                raise
        await self._catch_up()
        return self._api.authentication.by_token(token)

    def authorise(self, caller: Caller, permission: Permission, request: web.Request) -> None:
        """Prepares this task to call a handler that reads, without the middleware. Errors: Problem not_authorised."""
        CALLER.set(caller)
        SERVED.set(ServedRequest(request, permission, ""))
        if permission.roles:
            check_role(caller, permission, request)
        self.check_subject(permission, request)

    def check_subject(self, permission: Permission, request: web.Request) -> None:
        """Returns if the caller has the permission for the job or the host in the path. Errors: Problem
        not_authorised."""
        if permission in _OF_A_JOB:
            if (job := self.job_in_path(request)) is not None:
                check_job(CALLER.get(), permission, job)
        elif permission is Permission.HOST:
            check_host(CALLER.get(), self._api.state, request.match_info["host"])

    def job_in_path(self, request: web.Request) -> Job | None:
        """Returns the job that the path names, if the state has it."""
        path = request.match_info
        text = path.get("job") or path.get("task", "").rpartition(".")[0]
        if text == "last":
            return self.last_job()
        if is_job_name(text):
            return self.job_named(text)
        return self._api.state.jobs.get(int(text)) if text.isdecimal() and len(text) < 20 else None

    def last_job(self) -> Job | None:
        """Returns the newest job that the caller owns or has submitted; anybody's for a viewer or a nameless caller."""
        caller, users, jobs = CALLER.get(), _own_names(), reversed(self._api.state.jobs.values())
        if not users or caller.role == "viewer":
            return next(jobs, None)
        logins = users if caller.claims_names else ()  # Other tokens have no right to a job because of its login.
        # A task's name is empty if its job has no user, and so is `submitted_by` in all jobs of the shared token.
        submitters = set(users) - {""}
        own = (job for job in jobs if job.spec.user in users or job.submitted_by in submitters or job.login in logins)
        return next(own, None)

    def job_named(self, name: str) -> Job | None:
        """Returns the caller's newest job of that name; anybody's for a caller without a name."""
        users, names = _own_names(), spellings(name)
        jobs = (job for job in reversed(self._api.state.jobs.values()) if job.spec.name in names)
        return next((job for job in jobs if not users or job.spec.user in users), None)

    def confirm(self, caller: Caller, token: str) -> None:
        """Returns if a token still stands for the same caller. Errors: Problem of status 401, rights_changed."""
        if self._api.authentication.by_token(token) != caller:
            raise Problem("rights_changed", "your permissions were changed while the request was open; ask again")

    def confirm_open(self, caller: Caller, served: ServedRequest) -> None:
        """Returns if a request that is being served may go on. Errors: those of `confirm`, Problem not_authorised."""
        self.confirm(caller, served.token)
        if (job := self._api.state.jobs.get(served.streamed_job)) is not None:
            check_job(caller, Permission.FORWARD, job)

    async def _catch_up(self) -> None:
        """Returns when this master knows all tokens and roles that were acknowledged. Errors: Problem no_leader."""
        api = self._api
        leader = await api.leader()
        if leader == api.services.master_id:
            await api.services.barrier()
            return
        try:
            async with asyncio.timeout(_CATCH_UP_S):
                version = await api.services.blobs.version_of(leader)
        except TimeoutError:
            version = None
        if version is None or not await api.wait_until(lambda: api.state.version >= version, (ANY,), _CATCH_UP_S):
            raise Problem("no_leader", f"this master cannot check the token with leader {leader} now; ask again")

    def _forget(self, task: asyncio.Task[object]) -> None:
        self._watched.pop(task, None)

    def _check_watched(self) -> None:
        for task, watched in list(self._watched.items()):
            try:
                self.confirm_open(watched.caller, watched.served)
            except Problem as problem:
                del self._watched[task]
                if not watched.served.answering:
                    watched.served.ended_by = problem
                else:
                    # Once the task has let go of the socket, which it may be sending a file to.
                    task.add_done_callback(watched.abort)
                task.cancel()
        self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check_watched) if self._watched else None
