"""Examples of the writes on code, data sets and webhooks."""

import hashlib

from depalma.master.blobs.host_links import HostLink
from depalma.model import Payload
from depalma.model.data.manifests import Manifest, chunk_hash
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.blobs import Packed, Reply
from tests.unit.api.conftest import FACTS, SECRETS
from tests.unit.api.writes.example import Write, example

URL = "http://127.0.0.1:9/hook"


async def _code(bench, data=b"archive"):
    digest = hashlib.sha256(data).hexdigest()
    await bench.call("PUT", f"/v1/blobs/{digest}", 201, data=data)
    return {"name": "pkg", "kind": "folder", "digest": digest, "size_bytes": len(data)}


@example("POST /v1/code")
async def add_code(bench):
    return Write("/v1/code", await _code(bench))


@example("POST /v1/code/rollback")
async def _roll_back(bench):
    await bench.post("/v1/code", await _code(bench), 201)
    return Write("/v1/code/rollback", {"index": 0})


@example("POST /v1/code/run")
async def _run(bench):
    return Write("/v1/code/run", {"argv": ["uname", "-a"]})


@example("POST /v1/code/retry")
async def _retry(bench):
    bench.host_up()
    headers = {"Authorization": f"Bearer {SECRETS.agent_token}", protocol.HOST_HEADER: "h1"}
    # The bench holds the socket, which its HTTP session closes.
    bench.agent = await bench.http.ws_connect(f"{bench.url}/v1/agent", headers=headers)
    await bench.agent.send_bytes(protocol.encode(protocol.Hello(0, "h1", "h1-1", FACTS, 0, (), ())))
    await bench.agent.receive()
    await bench.post("/v1/code/run", {"argv": ["false"]}, 201)
    return Write("/v1/code/retry", {"hosts": ["h1"]})


async def stored_tree(bench, data=b"tree"):
    """Uploads a chunked blob, and returns its digest."""
    manifest = Manifest.of([(chunk_hash(data), len(data))])
    path = f"/v1/blobs/{manifest.digest}"
    await bench.call("PUT", f"{path}/manifest", 200, data=manifest.encoded)
    await bench.call("PUT", f"{path}/chunks?numbers=0", 200, data=data)
    await bench.post(f"{path}/commit")
    return manifest.digest


@example("POST /v1/data")
async def add_data(bench, data=b"tree"):
    return Write("/v1/data", {"name": "scans", "tree": {"digest": await stored_tree(bench, data)}, "files": 1})


@example("POST /v1/data/{name}/from-job")
async def _add_from_job(bench):
    bench.host_up()
    job, digest = bench.submit(outputs=("out",)), await stored_tree(bench)
    bench.assign(job, 0)
    bench.finish(job, 0, outputs=Payload(digest=digest, size_bytes=4))

    async def pack(call):
        link.answer(call.number, Reply(call.number, packed=Packed(digest, 4, 1, 4)))

    link = bench.master.blobs.hosts._links["h1"] = HostLink("h1", pack, lambda: None)
    return Write("/v1/data/scans/from-job", {"job": job})


@example("PATCH /v1/data/{name}")
async def _set_readers(bench):
    await bench.post(*await add_data(bench), 201)
    return Write("/v1/data/scans", {"readers": ["all"]})


@example("DELETE /v1/data/{name}")
async def _remove_data(bench):
    await bench.post(*await add_data(bench), 201)
    return Write("/v1/data/scans")


@example("POST /v1/webhooks")
async def _add_webhook(bench):
    return Write("/v1/webhooks", {"name": "ci", "url": URL})


def _on_a_webhook(route, body=None):
    @example(route)
    async def prepare(bench):
        await bench.post(*await _add_webhook(bench), 201)
        await bench.post("/v1/webhooks/ci/test")
        return Write(route.split()[1].format(webhook="ci"), body)


_on_a_webhook("PATCH /v1/webhooks/{webhook}", {"url": f"{URL}/2", "new_secret": True})
_on_a_webhook("DELETE /v1/webhooks/{webhook}")
_on_a_webhook("POST /v1/webhooks/{webhook}/replay", {"from": 2, "skip": True})
_on_a_webhook("POST /v1/webhooks/{webhook}/test")
