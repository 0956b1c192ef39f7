"""The certificate of a host that joined with a string: renewed long before it ends, together with the CA's file.

Hosts of a cluster file have none: their files come with `cluster up`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Coroutine
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from depalma.agent.leader_finder import LeaderFinder
from depalma.common.files.durable import replace_file
from depalma.common.joining import CertificateAnswer, CertificateRequest
from depalma.common.security.certificates import host_request, load_certificates
from depalma.common.security.trust import Trust, verifying
from depalma.errors import ConfigError

Work = Coroutine[Any, Any, None]
log = logging.getLogger(__name__)

#: How often the masters are asked for their CAs. An administrator who replaces the CA has to wait this long.
LOOK_S = 600.0
#: The certificate is renewed when a third of its lifetime is left, or at the latest this much.
LEAST_LEFT_S = 7 * 86_400.0
WARN_S = 14 * 86_400.0
_ASK_S = 10.0
_FIRST_AGAIN_S = 1.0


class HostCertificate:
    """Renews the client certificate of one agent, which `trust` presents on new connections."""

    def __init__(self, trust: Trust, http: aiohttp.ClientSession, finder: LeaderFinder, host: str) -> None:
        assert trust.own is not None
        self._trust, self._file = trust, trust.own
        self._http = http
        self._finder = finder
        self._host = host

    async def look(self) -> tuple[float, float]:
        """Reloads the certificate, and returns its remaining and its total lifetime in seconds.

        An expired certificate is not presented, because the masters would close the connection.
        """
        left_s, life_s = await asyncio.to_thread(_times, self._file)
        self._trust.show_own = left_s > 0
        await asyncio.to_thread(self._trust.refresh)
        return left_s, life_s

    async def watch(self) -> None:
        """Renews the certificate when it is due, and otherwise refreshes the masters' CAs, until cancelled."""
        pause_s = _FIRST_AGAIN_S
        while True:
            try:
                left_s, life_s = await self.look()
                due = left_s < max(life_s / 3, LEAST_LEFT_S)
                done = await (self._renew() if due else self._learn_ca())
            except ConfigError as error:
                log.error("the certificate of this host cannot be read: %s", error)
                done = await self._renew()
            else:
                if due and not done and left_s < WARN_S:
                    log.warning("the certificate of this host ends in %.1f days; it is tried again", left_s / 86_400)
            pause_s = LOOK_S if done else min(LOOK_S, pause_s * 2)
            await asyncio.sleep(pause_s)

    async def _renew(self) -> bool:
        """Has a master sign a new key, and stores key, certificate and CAs. Returns whether that worked."""
        key, asked = await asyncio.to_thread(host_request, self._host)
        told = await self._ask("POST", "/v1/agent/certificate", msgspec.json.encode(CertificateRequest(asked.decode())))
        if told is None:
            return False
        made = msgspec.json.decode(told, type=CertificateAnswer)
        if not await asyncio.to_thread(keep_secret, self._file, made.certificate + key.decode()):
            return False
        await self._take(made.authority)
        left_s, _ = await self.look()
        log.info("a new certificate of this host, for %.0f days", left_s / 86_400)
        return True

    async def _learn_ca(self) -> bool:
        """Fetches the masters' current certificate authorities and stores them. Returns whether a master answered."""
        told = await self._ask("GET", "/v1/authority", b"")
        if told is None:
            return False
        await self._take(told.decode())
        return True

    async def _take(self, ca: str) -> None:
        """Stores the CAs that a master has sent. They are trusted because that master was verified by a current CA."""
        file = self._trust.authority
        if ca not in ("", self._trust.pem) and await asyncio.to_thread(keep_secret, file, ca):
            log.info("the CAs of the masters are others now: %s", file)

    async def _ask(self, method: str, path: str, body: bytes) -> bytes | None:
        """Sends a request to each HTTPS master in turn, and returns the first successful body; None if all fail."""
        headers = {"Content-Type": "application/json"} if body else {}
        for url in self._finder.ordered():
            if not url.startswith("https:"):
                continue
            try:
                async with self._http.request(
                    method,
                    url + path,
                    data=body or None,
                    headers=headers,
                    ssl=verifying(self._trust),
                    timeout=aiohttp.ClientTimeout(total=_ASK_S),
                ) as answer:
                    told = await answer.read()
                    if answer.status == 200:
                        return told
                    log.info("%s %s: HTTP %d", method, url + path, answer.status)
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                log.info("%s %s: %s", method, url + path, str(error) or type(error).__name__)
        return None


async def keeping(trust: Trust | None, http: aiohttp.ClientSession, finder: LeaderFinder, host: str) -> list[Work]:
    """Returns the coroutine that renews the host's certificate, in a list that is empty if the host has none.

    The certificate is checked first, so that an expired one is not presented on the first connection.
    """
    if trust is None or trust.own is None:
        return []
    own = HostCertificate(trust, http, finder, host)
    with contextlib.suppress(ConfigError):  # `watch` logs the error.
        await own.look()
    return [own.watch()]


def keep_secret(file: Path, text: str) -> bool:
    """Replaces a file of the host's secrets, unless the directory is also a master's. Returns whether it did."""
    if os.path.exists(file.with_name("raft.secret")):
        return False
    try:
        replace_file(file, text.encode())
    except OSError as error:
        log.warning("%s cannot be replaced: %s", file, error.strerror)
        return False
    return True


def _times(file: Path) -> tuple[float, float]:
    """Returns the remaining and the total lifetime of the first certificate in a file, in seconds."""
    (certificate, *_) = load_certificates(file)
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return (end - datetime.now(UTC)).total_seconds(), (end - begin).total_seconds()


def own_file(secrets: Path) -> Path | None:
    """Returns the file of a host's own certificate, if it has one."""
    file = secrets / "agent.pem"
    return file if os.path.exists(file) else None
