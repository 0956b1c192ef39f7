"""`Api`, the first argument of every handler: the master's services, replies, and waiting for a change of the state."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakValueDictionary

import msgspec
from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.master.api.access import Access
from depalma.master.api.auth import Authentication
from depalma.master.api.body_budget import BodyBudget
from depalma.master.api.caller import CALLER, SERVED, Caller
from depalma.master.api.code_names import CodeNames
from depalma.master.api.filled_options import with_option_places
from depalma.master.api.job_data import with_data_versions
from depalma.master.api.permissions import logins_of, permitted
from depalma.master.api.problems import Problem
from depalma.master.api.redaction import Redaction, may_hold
from depalma.master.api.request_parsing import LARGE_BODY_BYTES, BodyDecoder, query_integer, query_wait_s, read_body
from depalma.master.api.schemas import PendingSignIn
from depalma.master.api.storage_quotas import admit_work
from depalma.master.leader.change_notifier import ANY, LEADER, Key, state_at_rest
from depalma.master.leader.known_masters import known_masters, urls
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddCode, AddSchedule, AnyLogCommand, Applied, ForgetJobs, RemoveSchedule
from depalma.master.state.commands.base import Origin
from depalma.master.state.steps import listed
from depalma.upgrades.stored_names import as_stored

if TYPE_CHECKING:
    from depalma.master.api.forwarding import Forwarder
    from depalma.master.api.job_totals import JobTotals
    from depalma.master.api.listener import Listener
    from depalma.master.api.services import Services
    from depalma.master.state.jobs import Job

LEADER_WAIT_S = 2.0
POLL_S = 0.02
_CATCH_UP_S = 2.0
_json = msgspec.json.Encoder()
_msgpack = msgspec.msgpack.Encoder()


class ResultStreams(Protocol):
    """What other routes use of the open result streams (routes/result_streams.py)."""

    def __len__(self) -> int: ...
    def attach(self, session: str, job: int) -> bool: ...


class Api:
    """The HTTP interface of one master."""

    def __init__(
        self,
        services: Services,
        bodies: BodyBudget,
        forwarder: Forwarder,
        streams: ResultStreams,
        totals: JobTotals,
    ) -> None:
        self.services = services
        self.forwarder = forwarder
        self.streams = streams
        self.totals = totals
        self.listener: Listener | None = None  #: set by the master
        self.stopping = False  #: streams end now
        self.authentication = Authentication(services)
        self.access = Access(services, self.authentication, self._catch_up)
        self.bodies = bodies
        self.sign_in_codes: dict[str, PendingSignIn] = {}  #: by the hash of the code
        self._code_names = CodeNames(services)
        # The owner of a name in the code log, or of a schedule, must not change between the permission check of a log
        # command and its commit. So these log commands are proposed one at a time.
        code, schedules = asyncio.Lock(), asyncio.Lock()
        self._locks: dict[type, asyncio.Lock] = {
            AddCode: code, AddSchedule: schedules, RemoveSchedule: schedules,
        }  # fmt: skip
        self._request_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._thread_in_use = asyncio.Lock()
        #: Serialises removals: two hosts must not both be removed because each seems to have a copy of the other's
        #: data.
        self.removing_host = asyncio.Lock()
        self.requests: dict[int, int] = {}  #: responses by status, for the metrics
        self._known_urls: tuple[object, dict[str, str]] = (None, {})

    @property
    def state(self) -> ClusterState:
        return self.services.machine.state

    @property
    def caller(self) -> Caller:
        return CALLER.get()

    @property
    def leads(self) -> bool:
        """Whether this master leads, as far as it knows."""
        return self.services.replica.is_leader

    def leader_url(self) -> str:
        """Returns the leader's base URL; empty if no leader is known."""
        return self._urls().get(self.services.replica.leader_id or "", "")

    def master_urls(self) -> str:
        """Returns the base URLs of all masters, separated by commas, so that running clients learn of new ones."""
        return ",".join(self._urls().values())

    def _urls(self) -> dict[str, str]:
        """Returns the base URL of each master by its id, cached until the set of masters changes."""
        masters = self.state.masters
        if masters is not self._known_urls[0]:
            self._known_urls = masters, urls(self.state, self.services.config)
        return self._known_urls[1]

    async def leader(self) -> str:
        """Returns the leader's id; waits up to LEADER_WAIT_S for an election. Errors: Problem no_leader."""
        replica, own = self.services.replica, self.services.master_id
        deadline = time.monotonic() + LEADER_WAIT_S
        # This master counts as leader only once it has applied all earlier entries: it cannot answer before.
        while not replica.is_leader and replica.leader_id in (None, own) and time.monotonic() < deadline:
            # The notifier reports only this master's own leadership; the election of another has to be polled.
            await self.services.notifier.wait((LEADER,), POLL_S)
        if replica.is_leader:
            return own
        if replica.leader_id in (None, own):
            masters = len(known_masters(self.state, self.services.config))
            raise Problem("no_leader", f"none of the {masters} masters leads; a majority of them must be up")
        return replica.leader_id

    async def _catch_up(self) -> None:
        """Waits until this master has applied every acknowledged change of tokens and roles.

        Errors: Problem no_leader.
        """
        leader = await self.leader()
        if leader == self.services.master_id:
            await self.services.barrier()
            return
        try:
            async with asyncio.timeout(_CATCH_UP_S):
                version = await self.services.blobs.version_of(leader)
        except TimeoutError:
            version = None
        if version is None or not await self.wait_until(lambda: self.state.version >= version, (ANY,), _CATCH_UP_S):
            raise Problem("no_leader", f"this master cannot check the token with leader {leader} now; ask again")

    async def body(self, request: web.Request) -> bytes:
        """Returns the request's body. Errors: Problem too_large, body_timeout, busy."""
        return await self.bodies.receive(read_body, request, self.services.config.settings.max_body_bytes)

    async def parsed(self, request: web.Request, decoder: BodyDecoder, *, optional: bool = False) -> Any:
        """Returns the value in the request's body. If that is `optional`, an empty one gives the type's defaults.

        Errors: those of `body`; Problem bad_json, bad_field.
        """
        data = await self.body(request)
        return decoder.type() if optional and not data else await self.decoded(request, decoder, data)

    async def decoded(self, request: web.Request, decoder: BodyDecoder, data: bytes, field: str = "") -> Any:
        """Returns the value in a request's body, or in its part `field`. Errors: Problem bad_json, bad_field."""
        if len(data) <= LARGE_BODY_BYTES:
            return decoder.decode(request, data, field)
        return await self.in_thread(lambda: decoder.decode(request, data, field))

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Runs a long computation that cannot be sliced in a thread, one at a time. `work` must not touch the state."""
        async with self._thread_in_use:  # Each further thread would make the event loop wait longer for the GIL.
            return await asyncio.to_thread(work)

    def lock_of(self, request_id: str) -> asyncio.Lock:
        """Returns the lock of a request id, on which a retried request waits until its earlier attempt has ended."""
        return self._request_locks.setdefault(request_id, asyncio.Lock())

    async def execute(self, command: AnyLogCommand, action: str = "", target: str = "") -> Applied:
        """Commits a log command in the caller's name, after checking quotas and permissions.

        The log command carries its origin, from which the state makes the entry of the audit log. `action` and `target`
        replace those that it would take from the log command.

        Errors: Problem of status 401 or 403, Rejected, NotLeader, OutcomeUnknown.
        """
        command = await self._admitted(command)
        lock = self._locks.get(type(command))
        if lock is None:
            return await self._propose(command, action, target)
        async with lock:
            await self._check_code_names(command)
            return await self._propose(command, action, target)

    async def _check_code_names(self, command: AnyLogCommand) -> None:
        if isinstance(command, AddCode) and self.caller.role != "admin":
            await self._code_names.check(command, self.caller, self.state)

    async def tried(self, command: AnyLogCommand) -> AnyLogCommand:
        """Returns a log command as `execute` would propose it, after the same checks of quotas and permissions."""
        command = await self._admitted(command)
        await self._check_code_names(command)
        await self.state_at_rest()
        return self.permitted(command)

    async def _admitted(self, command: AnyLogCommand) -> AnyLogCommand:
        """Returns a log command with its names and data sets as the state will have them, if quotas allow it."""
        command = await as_stored(command, self.state)
        await admit_work(self, command)
        return await with_option_places(self.services.blobs, await with_data_versions(self, command))

    async def _propose(self, command: AnyLogCommand, action: str, target: str) -> Applied:
        """Checks the caller's permission for a log command, and commits it together with its origin."""
        # A dry run that is paused has its job in the state, under an id that a real job will get later. The permission
        # check must not take that id for a job of the caller.
        await self.state_at_rest()
        applied = await self.services.execute(self.permitted(command), self.origin(command, action, target))
        self.services.blobs.admission.note_committed()
        return applied

    def permitted(self, command: AnyLogCommand) -> AnyLogCommand:
        """Checks that the caller may propose a log command now, and returns it with the caller's name filled in.

        Errors: Problem.
        """
        caller, served = CALLER.get(), SERVED.get()
        if caller.may_end:  # The token may have ended while the request's body was arriving.
            self.access.confirm(caller, served.token)
        # With the shared token, a program names its user itself, and a browser has that of its sign-in.
        if (caller.claims_names and not caller.login) or caller.role == "agent":
            return command
        return permitted(command, caller, self.state, served.request)

    def origin(self, command: Any = None, action: str = "", target: str = "") -> Origin:
        """Returns who sent the current request and from where, for the audit log.

        The shared token has no name, so the name that the sign-in, the log command or the request claims is recorded.
        """
        caller, request = CALLER.get(), SERVED.get().request
        name, login = caller.name, ""
        if caller.claims_names:
            login = caller.login or next(iter(logins_of(request)), "")
            spec = getattr(command, "spec", None) or next(iter(getattr(command, "specs", ())), None)
            name = caller.login or getattr(command, "by", "") or (spec and spec.user) or login
        address = self.forwarder.client_address(request)
        return Origin(name[:200], caller.proven, caller.token, address, action, target, login[:200])

    async def record(self, action: str, target: str = "") -> None:
        """Writes an action that has no log command of its own into the audit log. Errors: NotLeader, OutcomeUnknown."""
        # An empty ForgetJobs carries the entry: it changes nothing.
        await self.services.execute(ForgetJobs((), now()), self.origin(None, action, target[:2000]))

    def visible[T](self, value: T) -> T:
        """Returns `value` with everything redacted that the caller may not see."""
        kind: Any = type(value)
        return Redaction(CALLER.get(), self._shown_job).of(value) if may_hold(kind) else value

    def _shown_job(self, job_id: int | None) -> Job | None:
        """Returns the job whose owner decides on a view's redaction. None as `job_id` means the job in the path."""
        served = SERVED.get(None)
        if served is not None and served.archived is not None and job_id in (None, served.archived.id):
            return served.archived
        if job_id is not None:
            return self.state.jobs.get(job_id)
        return None if served is None else self.access.job_in_path(served.request)

    async def state_at_rest(self) -> None:
        """Waits until no log command is half applied, so that a response shows all of its effects or none."""
        await state_at_rest(self.services.machine, self.services.notifier)

    async def wait_until(self, ready: Callable[[], bool], keys: Collection[Key], wait_s: float) -> bool:
        """Waits until a change makes `ready()` true; returns whether it did within `wait_s`.

        Fails when the master stops, and when it loses leadership during the wait, as its state may then get no more
        updates. Errors: Problem no_leader.
        """
        if wait_s <= 0 or ready():
            return ready()
        led = self.leads

        def over() -> bool:
            """Returns whether the wait is in vain, because the master is stopping or has lost its leadership."""
            return self.stopping or (led and not self.leads)

        done = await self.services.notifier.wait_until(lambda: ready() or over(), (*keys, LEADER), wait_s)
        if done and not ready():
            why = "is being stopped" if self.stopping else "stopped leading"
            raise Problem("no_leader", f"this master {why} while the request waited; ask again")
        await self.state_at_rest()
        return done

    async def wait_for_index(self, request: web.Request) -> None:
        """Implements `?wait=30s&index=N`: returns when the state is newer than N, or after the time."""
        index, wait_s = query_integer(request, "index", 0), query_wait_s(request)
        if "index" in request.query:
            await self.wait_until(lambda: self.state.version > index, (ANY,), wait_s)

    async def rows(self, request: web.Request, views: Iterable[object]) -> list[Any]:
        """Redacts and encodes a long list of views for `reply`, in slices so that the event loop keeps running."""
        encoder = _msgpack if "msgpack" in request.headers.get("Accept", "") else _json
        return await in_slices(listed(msgspec.Raw(encoder.encode(self.visible(view))) for view in views))

    def reply(
        self,
        request: web.Request,
        value: Any,
        *,
        status: int = 200,
        version: int | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> web.Response:
        """Returns what the caller may see of `value` as JSON, or as msgpack if the request asks for it."""
        value = self.visible(value)
        # Set together with the value, so that a later change cannot make this response look newer than it is.
        given = {"Depalma-Index": str(self.state.version if version is None else version), **(headers or {})}
        if "msgpack" in request.headers.get("Accept", ""):
            given["Content-Type"] = "application/msgpack"
            return web.Response(status=status, body=_msgpack.encode(value), headers=given)
        given["Content-Type"] = "application/json"
        return web.Response(status=status, body=_json.encode(value), headers=given)


def now() -> float:
    """Returns seconds since the epoch, for the `at` of log commands."""
    return time.time()
