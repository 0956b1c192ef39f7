"""The web UI's files, its origins, and the socket on one master."""

from __future__ import annotations

import asyncio
import re
import socket
from typing import Any

import aiohttp
import pytest
from yarl import URL

from depalma.common.config import Settings
from depalma.master.api.job_actions import WITH_ACTIONS
from depalma.master.web.app import ROUTES
from depalma.master.web.feeds import SHARED
from depalma.master.web.files import STATIC
from depalma.master.web.watchers import MAX_WATCHES, WATCHERS
from depalma.model.api.job_views import StoredCall
from depalma.model.api.users import HIDDEN
from tests.unit.api.conftest import SECRETS, Bench, wait_until
from tests.watching import watching

JOBS = "/v1/search/jobs"


async def token_of(bench: Bench, name: str, role: str = "user") -> str:
    return str((await bench.post("/v1/users", {"name": name, "role": role}, 201))["token"])


async def test_every_address_of_the_page_gives_it_compressed_under_its_policy(bench: Bench) -> None:
    for path in ("/", "/ui", "/ui/tasks/42.7?find=x"):
        async with bench.http.get(bench.url + path, headers={"Authorization": ""}) as answer:
            links = re.compile(r'(?<=")[^"]*static/')
            resolved = links.sub(lambda link: answer.url.join(URL(link[0])).path, await answer.text())
            assert resolved == (STATIC / "index.html").read_text()
    policy = answer.headers["Content-Security-Policy"]
    assert answer.headers["Content-Encoding"] == "gzip"
    assert {"default-src 'none'", "require-trusted-types-for 'script'"} < set(policy.split("; "))
    assert bench.url.replace("http", "ws") in policy
    await bench.get(answer.url.path, 304, headers={"If-None-Match": answer.headers["ETag"]})
    for name in ("../files.py", "%2e%2e/files.py", "core/..%2F..%2Ffiles.py", str(STATIC / "main.js"), "core", "a%00"):
        async with bench.http.get(URL(f"{bench.url}/ui/static/{name}", encoded=True)) as answer:
            assert answer.status == 404, name


async def test_only_pages_of_masters_may_use_the_api(bench: Bench) -> None:
    for origin in ("http://127.0.0.1:1", "null", "https://example.invalid", bench.url + ".example.invalid"):
        for method, path in (("GET", "/v1/jobs"), ("DELETE", "/v1/hosts/h1"), ("OPTIONS", "/v1/jobs")):
            await bench.call(method, path, 403, headers={"Origin": origin})
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await bench.http.ws_connect(f"{bench.url}/v1/watch", origin=origin)
    await bench.get("/v1/jobs", headers={"Origin": "http://localhost:8000", "Host": "localhost:8000"})
    async with bench.http.options(f"{bench.url}/v1/jobs", headers={"Origin": bench.url, "Host": "m2:1"}) as answer:
        assert (answer.status, answer.headers["Access-Control-Allow-Origin"]) == (204, bench.url)


async def test_a_view_follows_the_state_by_patches_and_costs_nothing_afterwards(bench: Bench) -> None:
    bench.submit()
    async with watching(bench.url, SECRETS.token) as page:
        assert (await page.watch("/v1/jobs/2"))["code"] == "unknown_job"
        assert (await page.watch(JOBS))["total"] == 1
        bench.submit()
        assert await page.until(JOBS, lambda found: found["total"] == 2) == await bench.get(JOBS)
        await page.until("/v1/jobs/2", lambda job: job.get("id") == 2)
        assert [each["type"] for each in page.messages if each.get("path") == JOBS] == ["value", "patch"]
        assert page.views["status"]["live"]
    await wait_until(lambda: not bench.app[WATCHERS].open)
    assert not bench.app[WATCHERS].feeds


@pytest.mark.parametrize("settings", [Settings(others="read")])
async def test_users_share_a_view_only_if_they_see_the_same_and_lose_it_with_their_token(bench: Bench) -> None:
    tokens = [await token_of(bench, *who) for who in (("ann",), ("bob",), ("eve", "viewer"))]
    bench.submit(user="ann", argv=("secret",))
    bench.submit(user="bob")
    url = bench.url
    async with watching(url, tokens[0]) as ann, watching(url, tokens[1]) as bob, watching(url, tokens[2]) as eve:

        async def seen(path: str, field: str) -> list[Any]:
            return [(await page.watch(path)).get(field) for page in (ann, bob, eve)]

        await seen("/v1/jobs/1/map", "count")
        assert len(bench.app[WATCHERS].feeds) == 2
        assert await seen("/v1/jobs/1", "command") == ["secret", "secret", HIDDEN]
        assert ["cancel" in actions for actions in await seen("/v1/jobs/1", "actions")] == [True, False, False]
        assert await seen(JOBS + "?q=secret", "total") == [1, 1, 0]
        assert await seen("/v1/whoami", "name") == ["ann", "bob", "eve"]
        assert await seen("/v1/jobs/last", "id") == [1, 2, 2]
        assert await seen("/v1/jobs/1/failures", "status") == [None, None, 403]
        assert await seen("/v1/audit", "status") == [403] * 3
        await bench.call("DELETE", "/v1/users/ann", 200)
        assert (await ann.until(""))["status"] == 401
        assert (await ann.socket.receive()).data == 4401
        await bench.post("/v1/jobs/hold", {"jobs": [1]})
        await bob.until("/v1/jobs/1", lambda job: job["state"] == "held")


@pytest.mark.parametrize("settings", [Settings(others="read")])
async def test_shared_routes_tell_an_owner_no_more_than_another_reader(bench: Bench) -> None:
    users = [{"Authorization": f"Bearer {await token_of(bench, name)}"} for name in ("ann", "bob")]
    bench.host_up()
    await bench.call("PATCH", "/v1/hosts/h1", 200, json={"person": "ann"})
    await bench.post("/v1/jobs/cancel", {"jobs": [bench.submit(user="ann", env={"KEY": "secret"})]})
    for route in (route for route in ROUTES if route.path not in WITH_ACTIONS and route.returns is not StoredCall):
        if route.method == "GET" and route.path.startswith(SHARED) and not route.path.startswith("/v1/history"):
            url = bench.url + route.path.format(job=1, task="1.0", host="h1", index=1, group="g")
            assert len({await (await bench.http.get(url, headers=each)).read() for each in users}) == 1, url


@pytest.mark.parametrize("settings", [Settings(others="read")])
async def test_a_reader_does_not_join_the_owners_watch_of_a_call(bench: Bench) -> None:
    ann, bob = [await token_of(bench, name) for name in ("ann", "bob")]
    path = f"/v1/tasks/{bench.submit(user='ann', kind='function', argv=(), function='os:getpid')}.0/call"
    async with watching(bench.url, ann) as owner, watching(bench.url, bob) as reader:
        assert (await owner.watch(path))["function"] == "os:getpid"
        assert (await reader.watch(path))["code"] == "not_authorised"


async def test_what_cannot_be_watched_is_refused_and_the_socket_goes_on(bench: Bench) -> None:
    async with watching(bench.url, SECRETS.token) as page:
        for path in ("/internal/status", "/v1/snapshot", "/v1/jobs?wait=9", "/v1/events?follow=1", "/v1/%", "/v1/ä"):
            assert (await page.watch(path))["code"] == "bad_field", path
        for number in range(MAX_WATCHES):
            await page.socket.send_json({"watch": f"/v1/jobs/{number}"})
        assert (await page.watch(JOBS))["code"] == "too_large"
        await page.socket.send_json({"unwatch": "/v1/jobs/1"})
        assert (await page.watch(JOBS))["total"] == 0
        await page.socket.send_str("[")
        assert (await page.until(""))["code"] == "bad_json"
    for token, status in (("", 401), ("wrong", 401), (SECRETS.agent_token, 403)):
        async with watching(bench.url, token) as page:
            assert (await page.until(""))["status"] == status
            assert "status" not in page.views


async def test_a_watcher_that_does_not_read_is_cut_off(bench: Bench) -> None:
    bench.submit(argv=("x" * 60_000,))
    async with bench.http.ws_connect(f"{bench.url}/v1/watch") as deaf, asyncio.timeout(60):
        deaf.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        await deaf.send_json({"token": SECRETS.token})
        await wait_until(lambda: bench.app[WATCHERS].open)
        while bench.app[WATCHERS].open:
            await deaf.send_json({"watch": "/v1/jobs/1"})
            await bench.get("/healthz")
        deaf.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
    assert not bench.app[WATCHERS].feeds
