"""`depalma-agent --join STRING`: gets the cluster file and the token of a machine that has nothing yet.

Nothing is said before the other side has proven to be a master by the CA whose hash the string holds.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import re
import secrets
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import aiohttp
import msgspec

from depalma.common.files.durable import replace_file
from depalma.common.joining import (
    JoinAnswer,
    JoinRequest,
    JoinString,
    UnauthenticatedMaster,
    check_master,
    hash_of,
    trusted_context,
)
from depalma.common.security.certificates import host_request
from depalma.common.security.tls_tunnel import TlsTunnel, TunnelFailed
from depalma.errors import DepalmaError
from depalma.model.protocols.agents import MAX_FRAME_BYTES

log = logging.getLogger(__name__)

PATIENCE_S = 60.0
TALK_S = 15.0
_PAUSE_S = 0.3
#: A line of the cluster file, so that a new invitation is told from the one that was used.
_INVITATION = "# joined with invitation "
_REQUEST = ".joining"
#: the machine's own certificate and key
OWN_FILE = "secrets/agent.pem"
CLUSTER_FILE = "cluster.yaml"


class JoinFailed(DepalmaError):
    """The cluster does not let this machine join, or could not be reached. `refused`: asking again changes nothing."""

    def __init__(self, message: str, *, refused: bool) -> None:
        super().__init__(message)
        self.refused = refused


def directory_of(invitation: JoinString) -> Path:
    """Returns where the files of a machine that joined are kept."""
    cluster = re.sub(r"[^A-Za-z0-9_-]", "_", invitation.cluster)  # it may have any name
    return Path("~/.local/state/depalma/joined").expanduser() / cluster / invitation.host


async def join(invitation: JoinString, directory: Path, *, patience_s: float = PATIENCE_S) -> Path:
    """Returns the cluster file, after having joined unless this invitation was used here. Errors: JoinFailed."""
    file = directory / CLUSTER_FILE
    note = f"{_INVITATION}{hash_of(invitation.secret)[:16]}\n"
    if file.exists() and (note in (before := file.read_text()) or _INVITATION not in before):
        log.info("joined before: %s", file)
        return file
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    key, asked = await asyncio.to_thread(host_request, invitation.host)
    request = JoinRequest(_request_id(directory / _REQUEST), invitation.secret, asked.decode())
    answer = await _ask_all(invitation, request, time.monotonic() + patience_s)
    (directory / "secrets").mkdir(mode=0o700, exist_ok=True)
    for name, text in (
        ("secrets/agent.token", answer.agent_token + "\n"),
        ("secrets/ca.crt", answer.authority),
        *([(OWN_FILE, answer.certificate + key.decode())] if answer.certificate else []),
        (CLUSTER_FILE, answer.cluster_file + note),  # Written last, since it marks the join as complete.
    ):
        replace_file(directory / name, text.encode())
    (directory / _REQUEST).unlink(missing_ok=True)
    log.info("joined cluster %s as host %s: %s", invitation.cluster, invitation.host, file)
    return file


def _request_id(file: Path) -> str:
    """Returns the id of the join request, kept in a file so that a retry after a crash can reuse the invitation."""
    if not file.exists():
        replace_file(file, secrets.token_hex(16).encode())
    return file.read_text()


async def _ask_all(invitation: JoinString, request: JoinRequest, deadline: float) -> JoinAnswer:
    """Asks one master after the other until the leader answers. Errors: JoinFailed."""
    told: dict[str, str] = {}
    masters = dict.fromkeys(invitation.masters)
    async with aiohttp.ClientSession() as http:
        for number in itertools.count():
            url = list(masters)[number % len(masters)]
            try:
                async with asyncio.timeout(TALK_S):
                    answer = await _ask(http, url, invitation, request, lambda leader: masters.setdefault(leader))
                if not answer.problem:
                    return answer
                if not answer.again:
                    raise JoinFailed(answer.problem, refused=True)
                told[url] = answer.problem
            except UnauthenticatedMaster as error:
                told[url] = f"{error}; nothing was told to it"
            except (aiohttp.ClientError, OSError, TimeoutError, TunnelFailed, msgspec.MsgspecError) as error:
                told[url] = str(error) or type(error).__name__
            if time.monotonic() > deadline:
                whole = "; ".join(f"{master}: {text}" for master, text in told.items())
                raise JoinFailed(f"no master let this machine join: {whole}", refused=False)
            await asyncio.sleep(_PAUSE_S)
    raise AssertionError("unreachable")


async def _ask_by_tls(
    http: aiohttp.ClientSession,
    url: str,
    context: ssl.SSLContext,
    request: JoinRequest,
    named: Callable[[str], object],
) -> JoinAnswer:
    """Posts the join request over HTTPS, and passes a leader that a follower names to `named`.

    The TLS handshake fails, before the secret is sent, unless the server has a certificate of the invitation's CA.
    """
    try:
        async with http.post(f"{url}/v1/join", data=msgspec.json.encode(request), ssl=context) as response:
            if response.status == 421 and (leader := response.headers.get("Depalma-Leader", "")):
                named(leader.rstrip("/"))
            response.raise_for_status()
            return msgspec.json.decode(await response.read(), type=JoinAnswer)
    except aiohttp.ClientConnectorCertificateError as error:
        raise UnauthenticatedMaster(f"it could not prove to be a master: {error.certificate_error}") from error


async def _ask(
    http: aiohttp.ClientSession,
    url: str,
    invitation: JoinString,
    request: JoinRequest,
    named: Callable[[str], object],
) -> JoinAnswer:
    """Fetches the CA from a master, verifies it against the invitation, and sends the join request over TLS.

    With a plain HTTP master, TLS is tunnelled through a WebSocket. `named` is told the leader that a follower names.
    """
    # Whoever answers this may be anybody: it is told nothing, and what it says is compared with the string's hash.
    async with http.get(f"{url}/v1/authority", ssl=False) as response:
        response.raise_for_status()
        context = trusted_context(await response.content.read(MAX_FRAME_BYTES), invitation)
    if url.startswith("https:"):
        return await _ask_by_tls(http, url, context, request, named)
    try:
        async with http.ws_connect(f"{url}/v1/join", compress=0, max_msg_size=MAX_FRAME_BYTES) as socket:

            async def receive() -> bytes:
                message = await socket.receive()
                return message.data if message.type is aiohttp.WSMsgType.BINARY else b""

            tunnel = TlsTunnel(context, socket.send_bytes, receive)
            check_master(await tunnel.handshake(), invitation.cluster)
            await tunnel.write(msgspec.json.encode(request))
            return msgspec.json.decode(await tunnel.read(), type=JoinAnswer)
    except aiohttp.WSServerHandshakeError as error:
        if error.headers and (leader := error.headers.get("Depalma-Leader", "")):
            named(leader.rstrip("/"))
        raise
