"""What other users' programs expect of HTTP (RFC 9110) and of the OpenAPI document."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from depalma.master.web.app import ROUTES
from tests.unit.api.test_api_users import path_of

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]


async def test_head_answers_as_get_does_and_both_as_the_document_says(bench: Bench) -> None:
    bench.submit()
    paths = (await bench.get("/v1/openapi.json"))["paths"]
    for route in (route for route in ROUTES if route.method == "GET"):
        url = bench.url + path_of(route)
        async with bench.http.head(url) as head, bench.http.get(url, allow_redirects=False) as get:
            assert (head.status, head.content_type, await head.read()) == (get.status, get.content_type, b""), url
            if get.status == 200 and route.path in paths:
                assert get.content_type in paths[route.path]["get"]["responses"]["200"]["content"], url
    assert list(paths["/v1/authority"]["get"]["responses"]["200"]["content"]) == ["application/x-pem-file"]


async def test_all_successes_of_blobs_are_declared(bench: Bench) -> None:
    declared = (await bench.get("/v1/openapi.json"))["paths"]["/v1/blobs/{digest}"]
    path = f"/v1/blobs/{hashlib.sha256(b'123').hexdigest()}"
    for method, status in (("put", 201), ("put", 200), ("get", 206)):
        await bench.call(method, path, status, data=b"123" * (method == "put"), headers={"Range": "bytes=0-1"})
        assert str(status) in declared[method]["responses"]
    async with bench.http.get(bench.url + path, headers={"Range": "bytes=1-", "If-Range": '"other"'}) as answer:
        assert (answer.status, await answer.read()) == (200, b"123")
    await bench.get(path, 304, headers={"If-None-Match": answer.headers["ETag"]})
    async with bench.http.get(bench.url + path, headers={"Range": "bytes=3-"}) as answer:
        assert (answer.status, answer.headers["Content-Range"]) == (416, "bytes */3")


async def test_a_wrong_method_gets_allow_and_the_scheme_has_no_case(bench: Bench) -> None:
    async with bench.http.delete(f"{bench.url}/v1/jobs") as answer:
        assert (answer.status, answer.headers["Allow"]) == (405, "GET, HEAD, POST")
    for scheme in ("bearer", "BEARER "):
        await bench.get("/v1/jobs", headers={"Authorization": f"{scheme} {'u' * 40}"})
