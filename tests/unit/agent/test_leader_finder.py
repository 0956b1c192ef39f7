"""An agent that looks for its leader spares the masters, and says so when the fault is its own."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from depalma.agent.leader_finder import LeaderFinder
from depalma.common.security.certificates import CA_FILE, member_file
from depalma.common.security.trust import Trust
from depalma.model.protocols.agents import SUBPROTOCOL
from tests.support.certificates import throwaway_secrets


async def test_an_election_costs_a_master_one_handshake_for_each_agent(tmp_path: Path) -> None:
    secrets = throwaway_secrets(tmp_path / "secrets", ["m1"])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(secrets / member_file("m1"))
    connections = []

    async def lead_at_last(request: web.BaseRequest) -> web.StreamResponse:
        connections.append(request.transport)
        if len(connections) < 3:
            return web.Response(status=421)
        socket = web.WebSocketResponse(protocols=(SUBPROTOCOL,))
        await socket.prepare(request)
        await socket.receive()
        return socket

    server = RawTestServer(lead_at_last)
    await server.start_server(ssl=tls)
    async with server, aiohttp.ClientSession() as session:
        urls, trust = [str(server.make_url(""))], Trust(secrets / CA_FILE)
        _, found = await LeaderFinder(session, urls, "h1", trust=trust, election_s=5.0).find()
        await found.close()
    assert len(set(connections)) == 1


async def test_a_defect_ends_the_search(monkeypatch: pytest.MonkeyPatch) -> None:
    """As with a release of aiohttp that lacks the name: no master is ever asked."""
    monkeypatch.delattr(aiohttp, "ClientWSTimeout")
    async with aiohttp.ClientSession() as session, asyncio.timeout(30):
        with pytest.raises(AttributeError, match="ClientWSTimeout"):
            await LeaderFinder(session, ["http://127.0.0.1:9"], "h1").find()
