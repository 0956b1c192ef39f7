"""Webhooks of a real leader reach stand-ins for chat services, and go through the proxy of HTTPS_PROXY."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import re
import ssl
from pathlib import Path

import msgspec
import pytest
from aiohttp import web

from depalma.master.leader import webhook_delivery, webhook_requests
from tests.integration.test_leader_webhooks import add, of, receiving
from tests.support.authorities import home_made_authority
from tests.support.one_master import COMMAND, eventually, free_port, running_master, submit


@pytest.mark.parametrize("field", ["text", "content"], ids=["Slack and Mattermost", "Discord"])
async def test_chat_services_get_a_message_in_which_names_stay_text(tmp_path: Path, field: str) -> None:
    async def chat_service(request: web.Request) -> web.Response:
        message = (await request.json()).get(field, "")
        return web.Response(status=204 if 0 < len(message) <= 2000 else 400)

    async with running_master(tmp_path) as master, receiving() as receiver:
        receiver.answer = chat_service
        await add(master, receiver.url)
        for name in ("train", "` @everyone <!channel> [a](b)"):
            await submit(master, msgspec.structs.replace(COMMAND, name=name, user="ann"))
        await eventually(lambda: of(master).delivered == 2)

    ordinary, odd = (body[field] for body in receiver.bodies.values())
    assert "job.submitted job 1 `train` of `ann`" in ordinary
    assert re.sub("`[^`]+`", "", odd).split() == ["job.submitted", "job", "2", "of"]
    assert "<" not in odd
    assert receiver.bodies[2]["allowed_mentions"] == {"parse": []}


async def test_https_goes_through_the_proxy_whose_password_stays_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ca, serving = home_made_authority(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("localhost").configure_cert(serving)
    ca.cert_pem.write_to_path(tmp_path / "lab.crt")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "lab.crt"))
    monkeypatch.setattr(webhook_delivery, "_shared_tls_context", webhook_delivery.outside_context)
    monkeypatch.setattr(webhook_requests, "BACKOFF_S", (0.05, 0.05))
    seen: list[bytes] = []

    async def proxy_and_receiver(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            if base64.b64encode(b"lab:right") not in head:
                writer.write(b"HTTP/1.1 407 Who\r\nContent-Length: 0\r\n\r\n")
                return
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await writer.start_tls(serving)
            seen.extend([head, await reader.readuntil(b'"parse":[]}}')])
            writer.write(b"HTTP/1.1 204 OK\r\nConnection: close\r\n\r\n")

    proxy = await asyncio.start_server(proxy_and_receiver, "127.0.0.1", 0)
    address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    for name in ("https_proxy", "no_proxy"):  # they would come first
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HTTPS_PROXY", f"http://lab:wrong@{address}")
    monkeypatch.setenv("NO_PROXY", "example.org,localhost")
    async with proxy, running_master(tmp_path) as master:
        target = f"localhost:{free_port()}"  # nobody listens there: only the proxy answers for it
        await add(master, f"https://{target}/hook")
        await submit(master)
        await eventually(lambda: of(master).error.startswith(f"cannot connect to {target}"))
        monkeypatch.delenv("NO_PROXY")
        await eventually(lambda: of(master).error == "the proxy of HTTPS_PROXY answered 407 Who")
        monkeypatch.setenv("HTTPS_PROXY", f"socks5://lab:right@{address}")
        await eventually(lambda: of(master).error.endswith("is not the URL of an HTTP proxy"))
        monkeypatch.setenv("HTTPS_PROXY", f"lab:right@{address}")
        await eventually(lambda: of(master).delivered == 1)

    to_proxy, to_receiver = seen
    assert to_proxy.startswith(f"CONNECT {target} ".encode())
    assert to_receiver.startswith(b"POST /hook ")
    assert b"Authorization" not in to_receiver
