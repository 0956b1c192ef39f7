"""A host looks up images at a registry on loopback, all of whose repositories have the same image."""

from __future__ import annotations

import asyncio
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from depalma.agent.images.host_images import ImageLookUps
from depalma.common.images.manifests import digest_of
from depalma.model.protocols.agents import AskImage

CONFIGURATION = b'{"os": "linux", "architecture": "amd64"}'
MANIFEST = json.dumps({"config": {"digest": digest_of(CONFIGURATION), "size": len(CONFIGURATION)}}).encode()
DIGEST = digest_of(MANIFEST)


class Handler(BaseHTTPRequestHandler):
    def do_HEAD(self):
        self.send_response_only(405 if "/without-head/" in self.path else 200)
        self.end_headers()

    def do_GET(self):
        if "/slow/" in self.path:
            self.server.is_stalling.set()
            self.server.may_answer.wait()
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(MANIFEST if "/manifests/" in self.path else CONFIGURATION)


@pytest.fixture
def registry():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.is_stalling, server.may_answer = threading.Event(), threading.Event()
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.may_answer.set()
        server.shutdown()
        thread.join()


@pytest.fixture
def look_up(registry, tmp_path, monkeypatch):
    monkeypatch.setattr("depalma.agent.images.host_images._TIMEOUT_S", 60)
    look_ups = ImageLookUps(tmp_path / "documents")
    return lambda name: look_ups.answer(AskImage(1, f"127.0.0.1:{registry.server_port}/{name}", ("x86_64",)))


@pytest.mark.parametrize("version", [":latest", f"@{DIGEST}"], ids=["tag", "digest"])
async def test_a_registry_need_not_allow_head(look_up, version):
    answer = await look_up(f"without-head{version}")
    assert answer.problem == ""
    assert answer.image.digest == DIGEST


async def test_a_slow_mirror_does_not_hold_up_the_same_image_elsewhere(look_up, registry):
    slow = asyncio.create_task(look_up(f"slow@{DIGEST}"))
    assert await asyncio.to_thread(registry.is_stalling.wait, 60)
    assert (await look_up(f"fast@{DIGEST}")).problem == ""
    registry.may_answer.set()
    assert (await slow).problem == "", "the second look-up has waited until the first gave up"
