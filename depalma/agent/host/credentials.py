"""Gets an agent back in when masters refuse its token or certificate, or show another CA; its tasks go on."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from pathlib import Path

import aiohttp
import msgspec
from yarl import URL

from depalma.agent.host.certificate import keep_secret
from depalma.common.config import read_agent_token
from depalma.common.joining import CredentialsAnswer, CredentialsRequest
from depalma.common.security.certificates import host_request
from depalma.common.security.trust import Trust, context_from, verifying
from depalma.errors import ConfigError

log = logging.getLogger(__name__)

_PATH = "/v1/agent/credentials"
_TIMEOUT = aiohttp.ClientTimeout(total=5.0)
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.1, 5.0
_FAILURES = (aiohttp.ClientError, OSError, msgspec.MsgspecError)


class HostCredentials:
    """Watches the agent's requests through `trace`. Calls `on_token` with a new token, `on_revoked` with the reason."""

    def __init__(
        self,
        host: str,
        key: str,
        token: str,
        directory: Path,
        trust: Trust | None,
        on_token: Callable[[str], None],
        on_revoked: Callable[[str], None],
    ) -> None:
        self._host, self._key, self._token_in_file = host, key, token
        self._directory, self._trust = directory, trust
        self._on_token, self._on_revoked = on_token, on_revoked
        self._refusals: dict[str, BaseException | None] = {}  #: by base URL; None: it refused the token
        self._refused = asyncio.Event()
        self._pause_s = _FIRST_PAUSE_S
        self._logged = ""
        self.trace = aiohttp.TraceConfig()
        self.trace.on_request_end.append(self._answered)
        self.trace.on_request_exception.append(self._failed)

    async def _answered(self, _session: object, _context: object, end: aiohttp.TraceRequestEndParams) -> None:
        """Notes a refused token (401), and resets the back-off when a WebSocket has been accepted (101)."""
        if end.response.status == 401:
            self._note(end.url, None)
        elif end.response.status == 101:
            self._pause_s = _FIRST_PAUSE_S

    async def _failed(self, _session: object, _context: object, end: aiohttp.TraceRequestExceptionParams) -> None:
        """Notes a failed request whose cause may be the master's certificate or this host's."""
        error = end.exception
        # With TLS 1.3 a master refuses our certificate after we are done with the handshake: it just hangs up.
        hung_up = isinstance(error, aiohttp.ClientError) and not isinstance(error, aiohttp.ClientConnectorError)
        if isinstance(error, aiohttp.ClientSSLError) or (hung_up and self._own_file(str(end.url))):
            self._note(end.url, error)

    def _own_file(self, url: str) -> Path | None:
        """Returns the file of the client certificate that this host presents at `url`; None if it presents none."""
        return self._trust.own if self._trust is not None and url.startswith("https:") else None

    def _note(self, url: URL, error: BaseException | None) -> None:
        """Records that a master has refused this host, and wakes `watch`. `error` is None for a refused token."""
        self._refusals[str(url.origin())] = error
        self._refused.set()

    async def watch(self) -> None:
        """Tries to repair the credentials after each refusal by a master, with back-off, until cancelled."""
        while True:
            await self._refused.wait()
            url = next(iter(self._refusals))
            try:
                await self._mend(url, self._refusals.pop(url))
            except _FAILURES as error:
                self._complain(str(error) or type(error).__name__)
            if not self._refusals:
                self._refused.clear()
            await asyncio.sleep(self._pause_s)
            self._pause_s = min(_LONGEST_PAUSE_S, self._pause_s * 1.3)

    async def _mend(self, url: str, error: BaseException | None) -> None:
        """Reacts to one refusal by the master at `url`. `error` is None for a refused token, and else a TLS failure.

        If the master's certificate is unknown, it tries to follow a change of the CA. Otherwise it takes a new token
        from the file, or asks the master for new credentials.
        """
        if isinstance(error, aiohttp.ClientConnectorCertificateError) and self._trust is not None:
            await asyncio.to_thread(self._trust.follow, url)
            return
        if error is None and await self._take_token_of_file():
            return
        async with aiohttp.ClientSession(timeout=_TIMEOUT) as http:
            if error is not None:
                with contextlib.suppress(aiohttp.ClientError):
                    async with http.get(f"{url}/healthz", ssl=verifying(self._trust)):
                        return  # The master accepts this host's certificate, so the failure had another cause.
            await self._fetch(http, url)

    async def _take_token_of_file(self) -> bool:
        """Switches to the token in the secrets file if that has changed, and returns whether it has."""
        with contextlib.suppress(ConfigError):
            token = await asyncio.to_thread(read_agent_token, self._directory)
            if token != self._token_in_file:
                self._token_in_file = token
                self._on_token(token)
                self._refusals.clear()
                return True
        return False

    async def _fetch(self, http: aiohttp.ClientSession, url: str) -> None:
        """Asks a master for a new token and certificate, proving this host by its host key, and stores them."""
        trust, own = self._trust if url.startswith("https:") else None, self._own_file(url)
        private, asked = await asyncio.to_thread(host_request, self._host) if own else (b"", b"")
        body = msgspec.json.encode(CredentialsRequest(self._host, self._key, asked.decode()))
        tls = context_from(trust.pem) if trust else True  # without our certificate
        async with http.post(url + _PATH, data=body, ssl=tls, allow_redirects=False) as response:
            data = await response.read()
        if response.status != 200:
            detail = str(msgspec.json.decode(data, type=dict).get("detail"))
            (self._on_revoked if response.status == 403 else self._complain)(detail)
            return
        answer = msgspec.json.decode(data, type=CredentialsAnswer)
        self._on_token(answer.agent_token)
        if await asyncio.to_thread(keep_secret, self._directory / "agent.token", answer.agent_token + "\n"):
            self._token_in_file = answer.agent_token
        if trust is not None:
            await asyncio.to_thread(keep_secret, trust.authority, answer.authority)
            if own and answer.certificate:
                trust.show_own = await asyncio.to_thread(keep_secret, own, answer.certificate + private.decode())
            await asyncio.to_thread(trust.refresh)
        self._refusals.clear()
        self._logged = ""
        log.info("new credentials from %s", url)

    def _complain(self, problem: str) -> None:
        if problem != self._logged:
            self._logged = problem
            log.warning("no new credentials: %s", problem)
