"""Authentication: who sent a request, by its bearer token or by the certificate of a host."""

from __future__ import annotations

import asyncio
import hmac
import re
import time
from typing import TYPE_CHECKING, cast
from weakref import WeakKeyDictionary

from aiohttp import web
from msgspec.structs import replace

from depalma.common.http_server import abort
from depalma.common.joining import common_tokens, host_token
from depalma.common.security.certificate_names import host_in
from depalma.common.security.tokens import BROWSER, PERSONAL, TASK, browser_token, task_token, token_hash
from depalma.master.api.caller import Caller
from depalma.master.api.problems import Problem, shown
from depalma.master.api.route_permissions import Role
from depalma.master.blobs.service import master_token
from depalma.master.state.printable_text import moment
from depalma.model.api.users import SHARED
from depalma.model.protocols.agents import HOST_HEADER

if TYPE_CHECKING:
    from depalma.master.api.services import Services

AGENT, MASTER = Caller("agent", "machine"), Caller("master", "machine")
_BROWSER = re.compile(rf"{BROWSER}_([0-9a-f]{{32}})_([0-9a-z]+)_([0-9]{{1,11}})_[0-9a-f]{{64}}")
_TASK = re.compile(rf"{TASK}_([0-9]{{1,18}})_[0-9a-f]{{64}}")


class UnknownToken(Problem):
    """The same error for a token that is mistyped, revoked, or belongs to no user."""

    def __init__(
        self,
        advice: str = "ask an administrator for a new one (depalmactl user token NAME)",
        cause: str = "the token is not valid for this cluster",
    ) -> None:
        super().__init__("not_authenticated", f"{cause}; {advice}")


class Authentication:
    """Checks tokens against the secrets and the state of this master."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._others = services.config.settings.others
        self.used_at: dict[str, float] = {}  #: when this master last saw each personal token, by id
        #: The (host, token) pairs with which each open connection of an agent has authenticated.
        self._agents: WeakKeyDictionary[asyncio.Transport, set[tuple[str, str]]] = WeakKeyDictionary()
        self._derive()
        services.notifier.watch(lambda _: self._follow())

    def _derive(self) -> None:
        """Computes the shared, agent and master tokens from the current secrets and revocations."""
        secrets = self._secrets = self._services.secrets
        self._revocations = self._services.machine.state.revocations
        self._secret = secrets.raft_secret
        self._shared_hash = token_hash(secrets.token)
        self._common_token = common_tokens(self._secret, secrets.agent_token, self._revocations.tokens)[-1]
        # Tokens are looked up by their hash, so that the timing of a look-up reveals nothing about them.
        self._fixed = {
            self._shared_hash: Caller("admin", "shared", SHARED, others=self._others),
            token_hash(self._common_token): AGENT,
            token_hash(master_token(self._secret)): MASTER,
        }

    def _follow(self) -> None:
        """After a change of secrets or revocations, derives the tokens again and aborts agents with void tokens."""
        services = self._services
        if services.secrets is self._secrets and services.machine.state.revocations is self._revocations:
            return
        self._derive()
        for transport, shown_there in list(self._agents.items()):
            if not all(self._is_valid(host, token) for host, token in shown_there):
                abort(transport)

    def _is_valid(self, host: str, token: str) -> bool:
        """Returns whether an agent's token is still accepted.

        Without a token, its host must never have been revoked.
        """
        return token in (self._common_token, self.token_of(host)) if token else not self._revocations.generation(host)

    def disconnect_agents(self) -> None:
        """Ends the connections of all agents, which then connect again."""
        for transport in list(self._agents):
            abort(transport)

    def common_token(self) -> str:
        """Returns the current token of those agents that have no token of their own."""
        self._follow()
        return self._common_token

    def token_of(self, host: str) -> str:
        """Returns the present token of a host that joined with an invitation."""
        self._follow()
        return host_token(self._secret, host, self._revocations.generation(host))

    def by_request(self, request: web.Request, token: str) -> Caller:
        """Returns who sent a request. With an empty `token`, only an agent's client certificate can authenticate it.

        Errors: Problem, of status 401.
        """
        certified = self._certified(request)
        if not token:
            # A certificate names only a host, so it cannot tell a revoked machine from a later one of the same name.
            # After a revocation, that host must show its token too.
            is_enough = certified and not self._services.machine.state.revocations.generation(certified)
            if is_enough and not request.headers.get("Authorization"):
                return self._agent(request, certified, "")
            raise Problem("not_authenticated", "a token is needed: send the header `Authorization: Bearer TOKEN`")
        try:
            caller = self.by_token(token)
        except UnknownToken:
            if self._has_own_token(request, token):
                return self._agent(request, request.headers[HOST_HEADER], token)
            raise
        return self._agent(request, "", token) if caller is AGENT else caller

    def _agent(self, request: web.Request, host: str, token: str) -> Caller:
        """Returns the caller AGENT, and remembers the connection's credentials so that a revocation can abort it."""
        if request.transport is not None:
            self._agents.setdefault(request.transport, set()).add((host, token))
        return AGENT

    def by_token(self, token: str) -> Caller:
        """Returns the caller that a token stands for in this master's state.

        Errors: UnknownToken, Problem token_expired.
        """
        self._follow()
        hashed = token_hash(token)
        if (caller := self._fixed.get(hashed)) is not None:
            return caller
        kind, _, rest = token.partition("_")
        if kind == BROWSER:
            return self._of_browser(token)
        if kind == TASK:
            return self._of_task(token)
        token_id = rest.partition("_")[0]
        if kind != PERSONAL or not hmac.compare_digest(self._hash_of(token_id), hashed):
            raise UnknownToken
        return self._of_user(token_id)

    def for_browser(self, sign_in: str, parent_id: str, expires_at: int) -> str:
        """Returns the token of a sign-in, which stands for the shared or personal token with the id `parent_id`."""
        return browser_token(self._secret, sign_in, parent_id, self._hash_of(parent_id), expires_at)

    def _hash_of(self, token_id: str) -> str:
        """Returns the hash of the personal or shared token with this id; empty if there is no such token."""
        user = self._services.machine.state.users.by_token.get(token_id)
        if user is not None:
            return user.tokens[token_id].hash
        return self._shared_hash if token_id == SHARED else ""

    def _of_user(self, token_id: str) -> Caller:
        """Returns the caller of a personal token that has been verified, unless it has expired, and notes its use."""
        user = self._services.machine.state.users.by_token[token_id]
        expires_at, now = user.tokens[token_id].expires_at, time.time()
        if now >= expires_at:
            advice = f"ask an administrator for a new one (depalmactl user token {user.name})"
            raise Problem("token_expired", f"the token expired at {moment(expires_at)}; {advice}")
        self.used_at[token_id] = now
        role = cast("Role", user.role)
        return Caller(role, "personal", token_id, user.name, True, self._others, user.submits_for, expires_at)

    def _of_browser(self, token: str) -> Caller:
        """Verifies a browser's token. It is valid only while its parent token is, and the state has its sign-in."""
        match, advice = _BROWSER.fullmatch(token), "sign in again (depalmactl ui)"
        if match is None or not (parent_hash := self._hash_of(match[2])):
            raise UnknownToken(advice)
        sign_in_id, parent_id, expires_at = match[1], match[2], int(match[3])
        if not hmac.compare_digest(self.for_browser(sign_in_id, parent_id, expires_at), token):
            raise UnknownToken(advice)
        parent = self._fixed[parent_hash] if parent_id == SHARED else self._of_user(parent_id)
        if time.time() >= expires_at:
            raise Problem("token_expired", f"the sign-in expired at {moment(expires_at)}; {advice}")
        if (sign_in := self._services.machine.state.sign_ins.get(sign_in_id)) is None:
            raise UnknownToken(advice, "this sign-in has ended")
        token_id = f"{parent_id}/browser"
        return replace(parent, kind="browser", token=token_id, expires_at=sign_in.expires_at, login=sign_in.login)

    def _of_task(self, token: str) -> Caller:
        """Verifies the token that the tasks of a job get. It is signed instead of stored, and never has the role admin.

        The token ends with the job. If a personal token submitted the job, it also ends when the submitter is removed,
        has no valid token left, or may no longer submit for the job's user.
        """
        state, match = self._services.machine.state, _TASK.fullmatch(token)
        job = state.jobs.get(int(match[1])) if match else None
        advice = "that of a task ends with its job, and with the tokens of its user"
        if job is None or job.is_final or job.cancelled:
            raise UnknownToken(advice)
        if not hmac.compare_digest(task_token(self._secret, job.id, job.submitted_at), token):
            raise UnknownToken(advice)
        user, proven = job.spec.user, bool(job.submitted_by)
        role: Role = "user"
        if proven:
            submitter, now = state.users.by_name.get(job.submitted_by), time.time()
            if submitter is None or user not in (submitter.name, *submitter.submits_for):
                raise UnknownToken(advice)
            if all(each.expires_at <= now for each in submitter.tokens.values()):
                raise UnknownToken(advice)
            role = "viewer" if submitter.role == "viewer" else "user"
        # Without users, everybody has the shared token and reads all jobs, so nothing is kept from their tasks either.
        others = "read" if self._others == "list" and not state.users.by_name else self._others
        return Caller(role, "task", f"job/{job.id}", user, proven, others, job=job.id)

    # ------------------------------------------------------------ hosts

    def check_host(self, request: web.Request, host: str) -> None:
        """Checks that an agent's certificate and token belong to `host`. The common token is tied to no host.

        Errors: Problem not_authorised.
        """
        for name in self._hosts_of(request):
            if name != host:
                raise Problem("not_authorised", f"the request comes from host {name} and names host {shown(host)}")

    def has_own_credentials(self, request: web.Request) -> bool:
        """Returns whether an agent has authenticated by its certificate or its own token, not by the common token."""
        token = bearer_token(request)
        return not token or self._has_own_token(request, token)

    def authenticated_host(self, request: web.Request) -> str:
        """Returns the host that an authenticated request provably comes from; empty if nothing proves one."""
        return next(iter(self._hosts_of(request)), "")

    def _hosts_of(self, request: web.Request) -> list[str]:
        """Returns the hosts that a request's client certificate and host token belong to. The two may differ."""
        named = request.headers.get(HOST_HEADER, "") if self._has_own_token(request, bearer_token(request)) else ""
        return [name for name in (certified_host(request, self._services.config.cluster), named) if name]

    def _certified(self, request: web.Request) -> str:
        """Returns the host whose certificate the client has. Errors: Problem not_authenticated if it was removed."""
        host = certified_host(request, self._services.config.cluster)
        if host and not self._is_known(request, host):
            raise Problem("not_authenticated", f"host {host} was removed from the cluster")
        return host

    def _is_known(self, request: web.Request, host: str) -> bool:
        """Returns whether a host may send this request.

        A removed host may still reach /v1/agent, to be told to stop.
        """
        return request.path.startswith("/v1/agent") or host in self._services.machine.state.hosts

    def _has_own_token(self, request: web.Request, token: str) -> bool:
        """Returns whether `token` is the individual token of the host that the request's header names."""
        host = request.headers.get(HOST_HEADER, "")
        if not host.isprintable() or not host or not token.isascii() or not self._is_known(request, host):
            return False
        return hmac.compare_digest(self.token_of(host), token)


def bearer_token(request: web.Request) -> str:
    """Returns the token of a request; empty without one. The case of a scheme does not count (RFC 9110, 11.1)."""
    header = request.headers.get("Authorization", "")
    return header[7:].strip() if header[:7].lower() == "bearer " else ""


def certified_host(request: web.Request, cluster: str) -> str:
    """Returns the host of the client certificate of this connection; empty without one."""
    transport = request.transport
    certificate = transport.get_extra_info("peercert") if transport is not None else None
    return host_in(certificate, cluster) if certificate else ""
