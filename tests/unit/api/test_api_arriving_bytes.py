"""Limits and quotas count the bytes that arrive, whatever a request declares and whichever route it takes."""

from __future__ import annotations

import base64
import gzip
import hashlib
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import depalma
from depalma.master.api.route import Permission
from depalma.master.blobs.service import master_token
from depalma.master.web.app import ROUTES
from depalma.model.data.manifests import CHUNKED_FROM_BYTES, Manifest, chunk_hash
from tests.unit.api.test_api_users import JOB, Lab, lab, path_of

__all__ = ["lab"]

QUOTA_BYTES = 250_000
#: Two of these fit into the quota, and three do not.
BLOBS = [bytes([number]) * 100_000 for number in range(3)]


async def without_length(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def send(lab: Lab, request: str, data: object = None, who: str = "ann", **headers: str) -> str:
    """Returns the code of the refusal, or an empty string."""
    method, path = request.split()
    headers |= lab.headers(who) | {"Connection": "close"}
    async with lab.bench.http.request(method, lab.bench.url + path, data=data, headers=headers) as answer:
        return "" if answer.ok else (await answer.json())["code"]


def digest_of(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def manifest_of(data: bytes) -> Manifest:
    return Manifest.of([(chunk_hash(data), len(data))])


async def plain(lab: Lab, data: bytes) -> str:
    return await send(lab, f"PUT /v1/blobs/{digest_of(data)}", data)


async def streamed(lab: Lab, data: bytes) -> str:
    return await send(lab, f"PUT /v1/blobs/{digest_of(data)}", without_length(data))


async def begin(lab: Lab, data: bytes) -> str:
    return await send(lab, f"PUT /v1/blobs/{manifest_of(data).digest}/manifest", manifest_of(data).encoded)


async def finish(lab: Lab, data: bytes) -> str:
    path = f"/v1/blobs/{manifest_of(data).digest}"
    return await send(lab, f"PUT {path}/chunks?numbers=0", data) or await send(lab, f"POST {path}/commit")


async def chunked(lab: Lab, data: bytes) -> str:
    return await begin(lab, data) or await finish(lab, data)


async def inline(lab: Lab, data: bytes) -> str:
    _, answer = await lab.raw("ann", "POST", "/v1/jobs", JOB | {"stdin": {"inline": base64.b64encode(data).decode()}})
    return "over_quota" if "over_quota" in answer else ""


async def then_named_by_a_refused_job(lab: Lab, data: bytes) -> str:
    code = await chunked(lab, data)
    await lab.raw("ann", "POST", "/v1/jobs", JOB | {"stdin": {"digest": manifest_of(data).digest, "size_bytes": 1}})
    return code


async def then_repeated_with_fewer_bytes(lab: Lab, data: bytes) -> str:
    code = await plain(lab, data)
    await send(lab, f"PUT /v1/blobs/{digest_of(data)}", data[:1])
    return code


@pytest.fixture
async def limited(lab: Lab) -> Lab:
    await lab("ada", "PUT /v1/quotas/user/ann", {"most": {"storage_bytes": QUOTA_BYTES}})
    return lab


@pytest.mark.parametrize(
    "upload", [plain, streamed, chunked, inline, then_named_by_a_refused_job, then_repeated_with_fewer_bytes]
)
async def test_uploads_add_up_to_the_quota(limited: Lab, upload) -> None:
    assert [await upload(limited, data) for data in BLOBS] == ["", "", "over_quota"]
    assert not limited.bench.master.blobs.has(digest_of(BLOBS[2]))
    assert await upload(limited, BLOBS[0]) == "", "a blob counts once"


def test_users_have_no_other_route_for_raw_bytes() -> None:
    paths = {route.path for route in ROUTES if route.raw_body and route.permission is not Permission.MASTER}
    tested = {f"/v1/blobs/{{digest}}{part}" for part in ("", "/manifest", "/chunks")}
    assert paths == tested, "add the new route to test_uploads_add_up_to_the_quota"


async def test_a_refusal_says_when_the_uploads_of_a_refused_job_stop_counting(limited: Lab) -> None:
    assert await then_named_by_a_refused_job(limited, bytes(200 * 1024)) == ""
    _, refusal = await limited.raw("ann", "PUT", f"/v1/blobs/{digest_of(BLOBS[0])}", "x" * 100_000)
    assert re.search(r"the 200 KiB are .* refused job; they stop counting .* 10 minutes .*blob_grace_s", refusal)


async def test_code_needs_room_in_the_quota_only_until_it_is_in_the_code_log(limited: Lab) -> None:
    for data in BLOBS:
        assert await plain(limited, data) == ""
        entry = {"name": "tools", "kind": "module", "digest": digest_of(data), "size_bytes": len(data)}
        await limited("ada", "POST /v1/code", entry, 201)
    assert await plain(limited, bytes(QUOTA_BYTES)) == ""
    assert await plain(limited, b"import this") == "over_quota"


async def test_a_failed_upload_takes_no_room(limited: Lab) -> None:
    assert await streamed(limited, bytes(4 * QUOTA_BYTES)) == "over_quota"
    assert await send(limited, f"PUT /v1/blobs/{digest_of(b'other')}", BLOBS[0]) == "bad_digest"
    assert await streamed(limited, bytes(QUOTA_BYTES)) == ""


async def test_a_user_whose_half_of_the_masters_is_full_can_still_send_a_large_stdin(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    blobs = lab.bench.master.blobs
    blobs.limit_bytes = blobs.budget_bytes = 3 * CHUNKED_FROM_BYTES
    monkeypatch.setattr(blobs.copies, "capacity_bytes", lambda: 100 * CHUNKED_FROM_BYTES)
    large = [bytes([number]) * CHUNKED_FROM_BYTES for number in range(4)]
    for who, data in (("bob", large[0]), ("ann", large[1])):
        assert await send(lab, f"PUT /v1/blobs/{digest_of(data)}", data, who) == ""
        await lab.raw(who, "POST", "/v1/jobs", JOB | {"stdin": {"digest": digest_of(data)}})
    assert [await plain(lab, data) for data in large[2:]] == ["", "over_quota"]


async def test_an_upload_that_resumes_after_a_pause_counts_again(limited: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("depalma.master.blobs.admission._BEGINS_WITHIN_S", 0.0)
    monkeypatch.setattr(limited.bench.master.blobs.store.chunked, "is_arriving", lambda digest: False)
    assert [await begin(limited, data) for data in BLOBS] == ["", "", ""]
    assert sorted([await finish(limited, data) for data in BLOBS]) == ["", "", "over_quota"]


async def test_every_route_limits_a_body_without_a_length_and_refuses_a_compressed_one(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    master = lab.bench.master
    limit_bytes = master.blobs.limit_bytes = master.config.settings.max_body_bytes
    for name in ("MAX_MANIFEST_BYTES", "BATCH_BYTES"):
        monkeypatch.setattr(f"depalma.master.api.routes.chunks.{name}", limit_bytes)
    tokens = {Permission.MASTER: master_token(master.secrets.raft_secret), Permission.AGENT: master.secrets.agent_token}
    body, codes = b" " * (limit_bytes + 1), {}
    for route in (route for route in ROUTES if route.body or route.raw_body):
        path = path_of(route).replace("0" * 64 + "/", f"{manifest_of(b'x').digest}/")
        request = f"{route.method} {path}{'?numbers=0' if 'numbers' in route.query else ''}"
        who = tokens.get(route.permission, "ada")
        codes[request] = (
            await send(lab, request, without_length(body), who),
            await send(lab, request, gzip.compress(body), who, **{"Content-Encoding": "gzip"}),
        )
    refusals = ("too_large", "unsupported_encoding"), ("tls_needed", "tls_needed")  # This master has no TLS.
    assert {request: got for request, got in codes.items() if got not in refusals} == {}


@pytest.mark.parametrize(
    ("pattern", "allowed"),
    [
        (
            r"request\.(content\b(?!\.is_eof)|(read|text|json|post|multipart)\()",
            {"body_budget.py", "bulk_bodies.py", "request_parsing.py"},
        ),
        (r"(blobs|store)\.put(_bytes)?\(", {"plain_uploads.py"}),
    ],
)
def test_handlers_read_and_store_bytes_only_through_the_modules_that_count(pattern: str, allowed: set[str]) -> None:
    sources = [
        path for part in ("api", "web") for path in (Path(depalma.__file__).parent / "master" / part).rglob("*.py")
    ]
    assert {path.name for path in sources if re.search(pattern, path.read_text())} == allowed
