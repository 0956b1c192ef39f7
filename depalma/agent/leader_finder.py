"""Finds the leader among the masters.

All masters are asked at once, again and again at short intervals: every fail-over takes until the agents have found the
new leader. Only a leader accepts the connection; a follower answers 421 and may name the leader. While a connected
leader is silent the others are asked too, so that a frozen leader costs little more than a dead one.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import os
import random
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import aiohttp
import msgspec

from depalma import __version__
from depalma.common.security.trust import Trust, verifying
from depalma.model.protocols.agents import HOST_HEADER, MAX_FRAME_BYTES, SUBPROTOCOL

log = logging.getLogger(__name__)

Socket = aiohttp.ClientWebSocketResponse

_FIRST_PAUSE_S = 0.02
#: The pause for about the first second, in which a leader is elected; then it grows to the longest one.
_EAGER_PAUSE_S = 0.05
_EAGER_TRIES = 25
_LONGEST_PAUSE_S = 0.5
#: Short tries notice soon that a link is back; once one has run out, long ones go beside them, for a slow link.
_TRY_S, _LONG_TRIES = 2.0, 10
#: The election timeout for which the pauses are meant.
ELECTION_S = 0.3
_COMPLAIN_AFTER_S = 2.0
_KNOWN_MASTERS_FILE = "masters"


class _Renewed(msgspec.Struct):
    term: int


def headers_of(token: str, host: str) -> dict[str, str]:
    """Returns the headers of each request of an agent."""
    return {"Authorization": f"Bearer {token}", HOST_HEADER: host}


class LeaderFinder:
    """Asks masters until one accepts. `masters` are base URLs; those that a leader named last are asked too.

    `on_learned` is called when a leader names other ones than before. `election_s`: the cluster's shortest election
    timeout; a longer one is for slow networks and busy masters, which hundreds of eager agents would keep from voting.
    """

    def __init__(
        self,
        session: aiohttp.ClientSession,
        masters: list[str],
        host: str,
        *,
        learned: Iterable[str] = (),
        trust: Trust | None = None,
        on_learned: Callable[[tuple[str, ...]], None] = lambda urls: None,
        election_s: float = ELECTION_S,
    ) -> None:
        self._host = host
        self._try_s = max(_TRY_S, 4 * election_s)
        self._slower = min(max(1.0, election_s / ELECTION_S), 10.0)
        self._session = session
        self._headers = {HOST_HEADER: host}
        self._given = [url.rstrip("/") for url in masters]
        self._trust = trust
        self._learned = self._with_scheme(learned)
        self._on_learned = on_learned
        self.leader = ""  #: base URL of the last one that accepted
        self._problems: dict[str, str] = {}  #: why the last request to each failed

    @property
    def masters(self) -> list[str]:
        """Base URLs: those of the cluster file, then those that a leader named."""
        return list(dict.fromkeys((*self._given, *self._learned)))

    def learn(self, masters: tuple[str, ...]) -> None:
        """Replaces the masters that a leader named before."""
        named = self._with_scheme(masters)
        if named != self._learned:
            self._learned = named
            self._on_learned(named)

    def _with_scheme(self, named: Iterable[str]) -> tuple[str, ...]:
        """Returns base URLs with the scheme that this agent has to use: never plain text if it was given HTTPS."""
        plain = not self._given[0].startswith("https:")
        urls = [url.rstrip("/") for url in named]
        if not plain:
            return tuple(url.replace("http:", "https:", 1) for url in urls)
        return tuple(url.replace("https:", "http:", 1) for url in urls) if self._trust is None else tuple(urls)

    def ordered(self) -> list[str]:
        """Returns all masters, the leader first."""
        return sorted(self.masters, key=lambda url: url != self.leader)

    async def find(self, avoid: str = "") -> tuple[str, Socket]:
        """Returns the first master that accepts, and the connection; tries for ever, unless it hits a defect of ours.

        Each master is asked independently, so that one that hangs does not delay the others. `avoid` is not asked.
        """
        found: asyncio.Future[tuple[str, Socket]] = asyncio.get_running_loop().create_future()
        hunts: dict[tuple[str, float], asyncio.Task[None]] = {}

        def hunt(url: str, try_s: float) -> None:
            if url != avoid and (url, try_s) not in hunts:
                hunts[url, try_s] = asyncio.create_task(self._hunt(url, try_s, found, hunt))
                hunts[url, try_s].add_done_callback(ended)

        def ended(task: asyncio.Task[None]) -> None:
            error = None if task.cancelled() else task.exception()
            if error is not None and not found.done():
                found.set_exception(error)

        for url in self.masters:
            hunt(url, self._try_s)
        try:
            if not avoid:
                await asyncio.wait([found], timeout=_COMPLAIN_AFTER_S)
                if not found.done():
                    log.warning("no leader found yet: %s", "; ".join(f"{u}: {t}" for u, t in self._problems.items()))
            return await found
        finally:
            for task in hunts.values():
                task.cancel()
            await asyncio.gather(*hunts.values(), return_exceptions=True)

    async def _hunt(
        self, url: str, try_s: float, found: asyncio.Future[tuple[str, Socket]], hunt: Callable[[str, float], None]
    ) -> None:
        """Retries one master with back-off until it accepts.

        `hunt` starts another such loop: for a leader that the master names, or with a longer timeout for a slow link.
        """
        pause_s = _FIRST_PAUSE_S
        for number in itertools.count():
            began_s = time.monotonic()
            socket, leader = await self._try(url, try_s)
            took_s = time.monotonic() - began_s
            if socket is not None:
                if not found.done():
                    found.set_result((url, socket))
                else:
                    await socket.close()
                return
            if leader:
                hunt(leader, self._try_s)
            if took_s >= try_s:
                hunt(url, _LONG_TRIES * self._try_s)
                extra_s = 0.0
            else:  # a master that is slow to refuse is busy
                extra_s = self._try_s if try_s > self._try_s else min(2 * took_s, self._try_s / 4)
            await asyncio.sleep((self._slower * pause_s + extra_s) * random.uniform(0.7, 1.3))
            pause_s = min(_LONGEST_PAUSE_S if number > _EAGER_TRIES else _EAGER_PAUSE_S, pause_s * 1.3)

    async def renew(self, incarnation: str, within_s: float) -> int | None:
        """Sends the leader a heartbeat by a connection of its own; returns its term if it has renewed the lease."""
        body = {"host": self._host, "incarnation": incarnation}
        try:
            async with (
                asyncio.timeout(within_s),
                self._session.post(f"{self.leader}/v1/agent/lease", json=body, ssl=verifying(self._trust)) as answer,
            ):
                text = await answer.read()
            return msgspec.json.decode(text, type=_Renewed).term if answer.status == 200 else None
        except (aiohttp.ClientError, OSError, msgspec.MsgspecError) as error:
            log.debug("%s has not renewed the lease: %r", self.leader, error)
            return None

    async def _check_leads(self, url: str) -> None:
        """Checks by a plain request that a master leads. Errors: ClientResponseError from a follower.

        A refused WebSocket upgrade would close the connection. A TLS handshake for each retry of hundreds of agents
        would leave the masters no time to elect a leader.
        """
        async with self._session.get(f"{url}/v1/agent", headers=self._headers, ssl=verifying(self._trust)) as answer:
            await answer.read()
            if answer.status in (421, 503):
                answer.raise_for_status()

    async def _try(self, url: str, try_s: float) -> tuple[Socket | None, str]:
        """Tries once to connect to a master. Returns the WebSocket, or None and the leader that the master names.

        The reason for a failure is noted for the log.
        """
        try:
            async with asyncio.timeout(try_s):
                if url.startswith("https:"):
                    await self._check_leads(url)
                socket = await self._session.ws_connect(
                    f"{url}/v1/agent",
                    headers=self._headers,
                    max_msg_size=MAX_FRAME_BYTES,
                    compress=0,
                    protocols=(SUBPROTOCOL,),
                    timeout=aiohttp.ClientWSTimeout(ws_close=0.5),
                    ssl=verifying(self._trust),
                )
            if socket.protocol is None:
                await socket.close()
                self._problems[url] = f"it is of an earlier release than this agent ({__version__}); upgrade it first"
                return None, ""
            self._problems.pop(url, None)
            return socket, ""
        except aiohttp.ClientResponseError as error:
            self._problems[url] = f"HTTP {error.status}" + (" (does it speak TLS?)" if error.status == 400 else "")
            leader = error.headers.get("Depalma-Leader", "") if error.headers and error.status == 421 else ""
            return None, "".join(self._with_scheme([leader]))
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            self._problems[url] = str(error) or type(error).__name__
            return None, ""


# ------------------------------------------------------------
# Keeps the masters that a leader has named in the agent's directory: its cluster file may be out of date.


def read_known_masters(directory: Path) -> list[str]:
    """Returns the stored base URLs of the masters; none if there is no file."""
    with contextlib.suppress(FileNotFoundError):
        return (directory / _KNOWN_MASTERS_FILE).read_text().split()
    return []


def write_known_masters(directory: Path, urls: Iterable[str]) -> None:
    """Stores the base URLs of the masters atomically. Errors: OSError."""
    temporary = directory / f".{_KNOWN_MASTERS_FILE}.new"
    temporary.write_text("".join(f"{url}\n" for url in urls))
    os.replace(temporary, directory / _KNOWN_MASTERS_FILE)
