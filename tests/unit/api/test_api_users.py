"""Users over HTTP: every route with every role, what is hidden from whom, and how tokens begin and end."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import random
import runpy
import time
import zipfile
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest

from depalma.common.config import Settings
from depalma.common.files import archive
from depalma.common.security.tokens import task_token, token_hash
from depalma.errors import DepalmaError
from depalma.master.api.app import API
from depalma.master.api.problems import Problem
from depalma.master.api.route import Permission, Route
from depalma.master.api.routes.users import note_uses
from depalma.master.backup.master_directories import restore
from depalma.master.backup.secrets_removal import remove_secrets
from depalma.master.backup.snapshot_inspection import inspect, load
from depalma.master.backup.spans import Span
from depalma.master.state import commands as c
from depalma.master.state.snapshot import codec
from depalma.master.state.snapshot.new_cluster import begin_anew
from depalma.master.web.app import ROUTES
from depalma.model import Payload, ProcessView
from tests.unit.api.test_api_exec import connected

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

SECRET, WORDS = "secret-of-the-environment", "words-of-the-command"
JOB = {"kind": "command", "argv": ["echo", WORDS], "env": {"DB": SECRET}}
EACH_OTHERS = pytest.mark.parametrize(
    "settings", [Settings(others=word) for word in ("list", "read", "change")], ids=lambda each: each.others
)


@dataclass
class Lab:
    """Ann has job 1, schedule s and host h1; Bob is a user too, Vic a viewer, Ada an administrator."""

    bench: Bench
    tokens: dict[str, str]

    def headers(self, who: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.tokens.get(who, who)}"}

    async def __call__(self, who: str, request: str, body: Any = None, status: int = 200, **headers: str) -> Any:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return await self.bench.call(*request.split(), status, json=body, headers=self.headers(who) | named)

    async def raw(self, who: str, method: str, path: str, body: Any = None) -> tuple[int, str]:
        async with self.bench.http.request(method, self.bench.url + path, json=body, headers=self.headers(who)) as got:
            return got.status, await got.text("latin-1")

    async def upload(self, who: str, data: bytes) -> str:
        digest = hashlib.sha256(data).hexdigest()
        async with self.bench.http.put(
            f"{self.bench.url}/v1/blobs/{digest}", data=data, headers=self.headers(who)
        ) as got:
            assert got.ok, await got.text()
        return digest

    async def submit(self, who: str, **fields: Any) -> Any:
        return self.bench.master.state.jobs[(await self(who, "POST /v1/jobs", JOB | fields, 201))["id"]]

    async def sign_in(self, who: str, body: Any = None, **headers: str) -> str:
        code = (await self(who, "POST /v1/sign-ins", body, 201, **headers))["code"]
        return str((await self("", "POST /v1/sign-ins/redeem", {"code": code}))["token"])


def token_of(job: Any) -> str:
    return task_token(b"r" * 40, job.id, job.submitted_at)


def path_of(route: Route, job: int = 1) -> str:
    places = {"job": str(job), "task": f"{job}.0", "digest": "0" * 64, "host": "h1", "schedule": "s", "user": "nobody"}
    return route.path.format_map(defaultdict(lambda: "1", places))


@pytest.fixture
async def lab(bench: Bench) -> Lab:
    made = Lab(bench, {"shared": "u" * 40})
    for name, role in {"ann": "user", "bob": "user", "vic": "viewer", "ada": "admin"}.items():
        made.tokens[name] = (await bench.post("/v1/users", {"name": name, "role": role}, 201))["token"]
    bench.host_up()
    await made("ada", "PATCH /v1/hosts/h1", {"person": "ann"})
    await made.submit("ann")
    await made("ann", "POST /v1/schedules", {"name": "s", "cron": "@daily", "job": JOB}, 201)
    return made


def move_clock(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    clock = SimpleNamespace(time=lambda: time.time() + seconds, monotonic=time.monotonic)
    for module in ("auth", "context"):
        monkeypatch.setattr(f"depalma.master.api.{module}.time", clock)


# ---------------------------------------------------------------- all routes


def test_no_route_is_without_a_right_and_the_manual_has_them_all() -> None:
    assert [route.path for route in ROUTES if not isinstance(route.permission, Permission)] == []
    maker = runpy.run_path(str(Path(__file__).parents[3] / "bin" / "make_permissions_table.py"))
    assert maker["PAGE"].read_text() == maker["page"](), "run bin/make_permissions_table.py, and read what has changed"


#: What is sent to routes that find their jobs in the body or the query.
NAMING = {
    "/v1/results": {"cursors": {"1": 0}, "follow": False},
    "/v1/jobs/set": {"jobs": [1], "name": "x"},
    "/v1/tasks/cancel": {"tasks": ["1.0"]},
    "/v1/tasks/prune": {"tasks": ["1.0"]},
}
QUERIES = {"/v1/ps": "?job=1"} | dict.fromkeys(
    ("/v1/ranking", "/v1/origin", "/v1/origin/steps", "/v1/job-endings"), "?jobs=1"
)
#: Routes that name no job, but give each caller what is theirs; they have tests of their own.
SELECTING = {
    "GET /v1/users": Permission.VIEW,
    "POST /v1/jobs/bulk": Permission.SUBMIT,
}


@EACH_OTHERS
async def test_each_route_with_each_role(lab: Lab, settings: Settings) -> None:
    """All requests are about what is Ann's. The weakest ask first, as the others remove it."""
    lab.tokens |= {"task": token_of(await lab.submit("bob")), "browser": await lab.sign_in("vic")}
    everybody = ("browser", "vic", "task", "bob", "ann", "ada")
    users, owners = set(everybody[2:]), set(everybody[4:])
    promised = {
        Permission.ANYBODY: set(everybody), Permission.VIEW: set(everybody), Permission.SUBMIT: users,
        Permission.BLOBS: users,
        Permission.OUTPUT: owners if settings.others == "list" else users, Permission.ENTER: owners,
        Permission.HOST: owners, Permission.FORWARD: owners,
        Permission.CONTROL: users if settings.others == "change" else owners, Permission.SELF: {"ada"},
        Permission.ADMIN: {"ada"}, Permission.AGENT: set(), Permission.MASTER: set(),
    }  # fmt: skip
    wrong = []
    for who in everybody:
        for route in ROUTES:
            name, version = f"{route.method} {route.path}", lab.bench.master.state.version
            body = NAMING.get(route.path, {"jobs": [1]}) if route.body else None
            status, text = await lab.raw(who, route.method, path_of(route) + QUERIES.get(route.path, ""), body)
            allowed = who in promised[SELECTING.get(name, route.permission)]
            if name == "POST /v1/sign-ins":
                allowed = who not in ("browser", "task")
            changed = lab.bench.master.state.version != version
            if status in (401, 500) or (status != 403) != allowed or (changed and not allowed):
                wrong.append((who, name, status, text[:200]))
    assert wrong == []


async def fill_with_quotes(lab: Lab) -> None:
    """Gives Ann jobs 2 to 6 whose errors quote the command: failed, queued again, a gang, archived, a gang again."""
    bench, now = lab.bench, time.time()
    failure = {"outcome": "failed", "exit_code": 1, "error": f"Traceback\nError: {WORDS}", "warnings": (WORDS,)}
    for fields in ({}, {"retries": 1}, {"count": 2, "gang": 2}, {}, {"count": 2, "gang": 2, "retries": 1}):
        job = (await lab.submit("ann", **fields)).id
        if "gang" in fields:
            bench.master.apply(c.AssignGang(1, (("h1", "h1-1", ((job, 0, 1), (job, 1, 1))),), now))
            bench._attempts[job, 0] = 1
        else:
            bench.assign(job, 0)
        bench.master.apply(c.ExecTask("", job, 0, ("echo", WORDS), time.time()))
        bench.finish(job, 0, result=Payload(inline=WORDS.encode()), **failure)
    await bench.master.archive.keep([5])
    bench.master.apply(c.ForgetJobs((5,), now))
    await lab("ada", "POST /v1/webhooks", {"name": "1", "url": f"http://127.0.0.1:9/{WORDS}", "kinds": ["*"]}, 201)
    await lab("ada", "POST /v1/code/run", {"argv": ["echo", WORDS]}, 201)
    bench.master.apply(c.FailCode("h1", "h1-1", 1, f"echo {WORDS} failed", time.time(), 1, WORDS))


@pytest.mark.parametrize("settings", [Settings(others="list")])
async def test_no_read_shows_an_environment_or_the_command_lines_of_others(
    lab: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    await fill_with_quotes(lab)
    reads = [route for route in ROUTES if route.method == "GET" and route.permission.roles]
    paths = {path_of(route, job) for route in reads for job in range(1, 7)} | {"/v1/jobs?all=1"}
    paths = {path for path in paths if not path.endswith(("/logs", "/output", "/openapi.json"))}
    for who in ("vic", "bob", "ann", "ada"):
        if who == "ada":  # An administrator may save the whole state.
            paths -= {"/v1/snapshot", "/v1/backup"}
        replies = await asyncio.gather(*(lab.raw(who, "GET", path) for path in paths))  # some wait for a host
        answers = {path: reply[1] for path, reply in zip(paths, replies, strict=True)}
        everything = "".join(answers.values()) + caplog.text
        assert [secret for secret in (SECRET, *lab.tokens.values()) if secret in everything] == []
        quoting = {path: text for path, text in answers.items() if WORDS in text}
        if who in ("vic", "bob"):
            assert quoting == {}
        else:
            assert {"/v1/jobs/1", "/v1/schedules", "/v1/events", "/v1/tasks/5.0", "/v1/jobs/5/explain"} <= set(quoting)
            assert "/v1/audit" not in quoting
    for query in ("", "?follow=1"):
        headers = lab.headers("bob") | {"Accept": "application/x-ndjson"}
        async with lab.bench.http.get(f"{lab.bench.url}/v1/events{query}", headers=headers) as lines:
            assert WORDS.encode() not in await lines.content.readuntil(b"code.added")


@EACH_OTHERS
@pytest.mark.usefixtures("patience")
async def test_others_decides_about_command_lines(lab: Lab, connect: Any, settings: Settings) -> None:
    async with connect(lab.bench) as agent:
        lab.bench.assign(1, 0)
        numbers: Any = dict.fromkeys(("pid", "ppid", "cpu_percent", "rss_bytes", "threads", "elapsed_s"), 1)
        agent.processes = (ProcessView(task="1.0", host="h1", user="u", state="S", command=WORDS, **numbers),)
        for path in ("/v1/ps", "/v1/jobs", "/v1/schedules"):
            text = (await lab.raw("bob", "GET", path))[1]
            assert ((WORDS in text), '"DB"' in text) == (settings.others != "list", False), path
    assert (await lab("ann", "GET /v1/schedules/s"))["spec"]["env"] == {"DB": "(hidden)"}


async def test_with_users_events_have_neither_arguments_of_exec_nor_paths_of_webhooks(bench: Bench) -> None:
    bench.host_up()
    await bench.post("/v1/jobs", JOB, 201)
    bench.assign(1, 0)
    for name in ("before", "after"):
        bench.master.apply(c.ExecTask("", 1, 0, ("mysql", f"-p{SECRET}"), time.time()))
        bench.master.apply(c.ExecTask("", 1, 0, (), time.time()))
        await bench.post("/v1/webhooks", {"name": name, "url": f"{bench.url}/{SECRET}", "kinds": ["code.*"]}, 201)
        if name == "before":
            await bench.post("/v1/users", {"name": "ann"}, 201)
    details = [event["detail"] for event in (await bench.get("/v1/events"))["events"]]
    shown = [detail[key] for detail in details for key in ("command", "url") if key in detail]
    assert shown == ["mysql", "a shell", bench.url] * 2
    assert SECRET not in str(await bench.get("/v1/tasks/1.0/explain"))
    for url in (f"http://ann:{SECRET}@a", f"http://a/{SECRET} x", f"a/{SECRET}"):
        assert SECRET not in str(await bench.post("/v1/webhooks", {"name": "bad", "url": url}, 400))


async def test_a_snapshot_for_others_has_no_secret(lab: Lab, tmp_path: Path) -> None:
    await fill_with_quotes(lab)
    file, state = tmp_path / "saved", lab.bench.master.state
    file.write_bytes((await lab.raw("ada", "GET", "/v1/snapshot"))[1].encode("latin-1"))
    secrets = [SECRET, WORDS, state.webhooks.by_name["1"].secret, token_hash(lab.tokens["ann"])]

    def found() -> list[str]:
        data = b"".join(load(file).machine.snapshot())
        return [secret for secret in (*secrets, *lab.tokens.values()) if secret.encode() in data]

    assert found() == secrets
    before = inspect(Span.whole(file), {})
    remove_secrets(file)
    assert found() == []
    after = inspect(Span.whole(file), {})
    assert (after.jobs, after.tasks) == (before.jobs, before.tasks)
    with pytest.raises(DepalmaError, match="was saved --for-others"):
        restore(Span.whole(file), lab.bench.master.config, ["m1"], force=False)


async def test_refusals_and_logs_quote_no_secret(lab: Lab, caplog: pytest.LogCaptureFixture, monkeypatch: Any) -> None:
    for env in ({"DB": SECRET, "N": 1}, [f"DB={SECRET}"], f"DB={SECRET}", {f"DB={SECRET}": ""}, {"DB": [SECRET]}):
        assert SECRET not in str(await lab("ann", "POST /v1/jobs", JOB | {"env": env}, 400))
    for path, body in (("jobs", [JOB]), ("graphs", {"jobs": JOB}), ("schedules", {"job": [JOB]})):
        assert SECRET not in str(await lab("ann", f"POST /v1/{path}", body, 400))
    monkeypatch.setattr("depalma.common.http_server._log_unreadable._next_s", float("-inf"))
    reader, writer = await asyncio.open_connection("127.0.0.1", int(lab.bench.url.rpartition(":")[2]))
    writer.write(f"GET /v1/jobs HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {SECRET}\r\r\n\r\n".encode())
    await reader.read()
    writer.close()
    await writer.wait_closed()
    assert "could not be read" in caplog.text
    assert SECRET not in caplog.text


# ---------------------------------------------------------------- names


async def test_names_come_from_the_token(lab: Lab) -> None:
    state, as_ann = lab.bench.master.state, JOB | {"user": "ann"}
    await lab("bob", "POST /v1/jobs", as_ann, 201)
    await lab("bob", "POST /v1/graphs", {"jobs": [as_ann]}, 201)
    await lab("bob", "POST /v1/schedules", {"name": "t", "cron": "@daily", "job": as_ann, "by": "ann"}, 201)
    due = state.schedules["t"].next_at
    lab.bench.master.apply(c.TickSchedule("t", due, due + 1, True, due))
    await lab("bob", "POST /v1/jobs/cancel", {"jobs": [2], "by": "ann"})
    await lab.submit("shared", user="ann")

    names = [(job.spec.user, job.submitted_by) for job in state.jobs.values()]
    assert names == [("ann", "ann"), *[("bob", "bob")] * 3, ("ann", "")]
    assert (state.schedules["t"].by, state.jobs[2].cancelled_by) == ("bob", "bob")
    events = {(e["kind"], e["job"]): e["detail"] for e in (await lab("vic", "GET /v1/events"))["events"]}
    assert events["host.changed", None] == {"by": "ada", "fields": "person"}
    assert events["job.submitted", 5] == {"by": "ann", "claimed": True, "tasks": 1, "name": ""}
    assert (await lab("bob", "GET /v1/jobs/last"))["id"] == 4
    assert "submits only as bob" in (await lab("bob", "POST /v1/jobs", as_ann, 403, Depalma_Login="robert"))["detail"]


async def test_keys_count_for_each_user_and_a_repetition_is_recorded_once(lab: Lab) -> None:
    users = ("ann", "bob", "shared") * 2
    ids = [(await lab(who, "POST /v1/jobs", JOB, 201, Idempotency_Key="k" * 128))["id"] for who in users]
    assert ids == [2, 3, 4] * 2
    assert [e["target"] for e in (await lab("ada", "GET /v1/audit?action=job."))["entries"]] == ["1", "2", "3", "4"]
    made = [await lab("ada", "POST /v1/users/ann/tokens", None, 201, Idempotency_Key="k") for _ in range(2)]
    assert made[0] == made[1]
    await lab("ann", f"DELETE /v1/users/ann/tokens?id={made[0]['id']}")
    await lab("ada", "POST /v1/users/ann/tokens", None, 409, Idempotency_Key="k")
    assert [user["name"] for user in (await lab("ann", "GET /v1/users"))["users"]] == ["ann"]


@pytest.mark.parametrize("settings", [Settings(others="list")])
async def test_a_stream_that_waits_for_the_next_job_gets_nothing_of_another_user(lab: Lab) -> None:
    body = {"session": "s", "cursors": {"2": 0}, "follow": True}
    async with lab.bench.http.post(f"{lab.bench.url}/v1/results", json=body, headers=lab.headers("bob")) as stream:
        for job, (who, result) in enumerate((("ann", WORDS), ("bob", "his own")), 2):
            await lab(who, "POST /v1/jobs", JOB, 201, Depalma_Session="s")
            lab.bench.assign(job, 0)
            lab.bench.finish(job, 0, result=Payload(inline=result.encode()))
        assert WORDS.encode() not in await stream.content.readuntil(b"his own")


@pytest.mark.parametrize("settings", [Settings(others="list")])
async def test_searches_and_the_keys_of_shells_reach_only_what_is_ones_own(lab: Lab) -> None:
    found = [(await lab(who, f"GET /v1/search/jobs?q={WORDS}"))["total"] for who in ("vic", "bob", "ann")]
    assert found == [0, 0, 1]
    done = await lab("bob", "POST /v1/jobs/bulk", {"action": "cancel", "search": {}, "newest": 1})
    assert (done["changed"], done["not_allowed"]) == (0, 1)
    lab.bench.assign(1, 0)
    async with connected(lab.bench) as host:
        granted = await lab("ann", "POST /v1/jobs/1/exec", {"argv": ["env"]})
        stream, key = granted["stream"], granted["visit"]
        for who, path, status in (
            ("bob", stream, 403), ("shared", stream, 404), ("shared", stream.replace(key, f"ann%01{key}"), 404),
        ):  # fmt: skip
            with pytest.raises(aiohttp.WSServerHandshakeError, match=f"^{status}"):
                await lab.bench.http.ws_connect(lab.bench.url + path, headers=lab.headers(who))
        async with lab.bench.http.ws_connect(lab.bench.url + stream, headers=lab.headers("ann")):
            assert host.orders[-1].opens.argv == ("env",)


async def test_only_administrators_raise_priorities(lab: Lab) -> None:
    high = JOB | {"priority": 1}
    for path, body in (
        ("jobs", high), ("trials", high), ("graphs", {"jobs": [JOB, high]}), ("jobs/set", {"jobs": [1], "priority": 1}),
        ("schedules", {"name": "t", "cron": "@daily", "job": high}),
    ):  # fmt: skip
        assert (await lab("ann", f"POST /v1/{path}", body, 403))["detail"].startswith("priority: 1 given")
    for who, priority, status in (("ada", 9, 200), ("ann", 5, 200), ("ann", 6, 403), ("ann", -1, 200), ("ann", 0, 200)):
        await lab(who, "POST /v1/jobs/set", {"jobs": [1], "priority": priority}, status)


async def test_a_program_submits_for_its_users_and_steers_only_that(lab: Lab) -> None:
    ci = (await lab("ada", "POST /v1/users", {"name": "ci", "submits_for": ["ann"]}, 201))["token"]
    job = await lab.submit(ci, user="ann")
    assert (job.spec.user, job.submitted_by, (await lab.submit(ci, user="bob")).spec.user) == ("ann", "ci", "ci")
    assert (await lab("ada", "GET /v1/audit?person=ci"))["entries"][0]["detail"] == '{"for":"ann"}'
    await lab(ci, "POST /v1/jobs/hold", {"jobs": [job.id]})
    await lab(ci, "POST /v1/jobs/hold", {"jobs": [job.id, 1]}, 403)
    assert await lab("ada", "DELETE /v1/users/ann") == {"jobs": [1, 2], "schedules": ["s"]}
    assert (await lab.submit(ci, user="ann")).spec.user == "ci"
    assert (await lab(ci, "GET /v1/hosts/h1"))["person"] == ""


async def test_a_schedule_submits_only_while_its_user_may(lab: Lab) -> None:
    state = lab.bench.master.state
    ci = (await lab("ada", "POST /v1/users", {"name": "ci", "submits_for": ["bob"]}, 201))["token"]
    for who, name, user in ((ci, "for-bob", "bob"), ("shared", "claimed", "ann")):
        await lab(who, "POST /v1/schedules", {"name": name, "cron": "@daily", "job": JOB | {"user": user}}, 201)

    def submitting() -> list[str]:
        before = len(state.jobs)
        for one in state.schedules.values():
            lab.bench.master.apply(c.TickSchedule(one.name, one.next_at, one.next_at + 1, True, time.time()))
        return [job.spec.name for job in state.jobs.values()][before:]

    await lab("ada", "PATCH /v1/users/ann", {"role": "viewer"})
    assert submitting() == ["for-bob", "claimed"]
    await lab("ada", "PATCH /v1/users/ann", {"role": "user"})
    await lab("ada", "PATCH /v1/users/ci", {"submits_for": []})
    assert submitting() == ["s", "claimed"]
    assert (await lab("ada", "DELETE /v1/users/ann"))["schedules"] == ["s", "claimed"]
    assert list(state.schedules) == ["for-bob"]


async def test_a_user_adds_no_code_at_which_every_host_would_fail(lab: Lab) -> None:
    body = {"name": "his", "kind": "folder", "digest": await lab.upload("bob", b"x"), "size_bytes": 0}
    assert (await lab("bob", "POST /v1/code", body, 400))["detail"].startswith("digest: ")


async def test_a_user_keeps_the_requirements_of_her_code_but_brings_no_lock(
    lab: Lab, tmp_path: Path, monkeypatch: Any
) -> None:
    monkeypatch.setattr("depalma.master.api.code_names.ASK_S", 0.0)  # h1 has no agent
    (tmp_path / "hers.py").touch()
    digest = await lab.upload("ann", archive.pack(tmp_path / "hers.py")[2])
    plain = {"name": "hers.py", "kind": "module", "digest": digest, "size_bytes": 0}
    needy = plain | {"requirements": digest}
    locked = needy | {"lock": {"requirements": [digest], "python": "3.14", "environment": digest}}

    tries = ("ann", plain), ("ada", locked), ("ann", needy), ("ann", locked)
    assert [(await lab.raw(who, "POST", "/v1/code", body))[0] for who, body in tries] == [201, 201, 201, 403]


async def test_a_name_in_the_code_log_is_of_whoever_was_first(lab: Lab, tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr("depalma.master.api.code_names.ASK_S", 0.0)  # h1 has no agent

    async def add(who: str, name: str, member: str = "", *, requirements: bool = False) -> int:
        file = tmp_path / "w-1-py3-none-any.whl"
        with zipfile.ZipFile(file, "w") as wheel:
            wheel.writestr(member or "x.py", who)
        digest = await lab.upload(who, archive.pack(file)[2])
        body = {"name": name, "kind": "wheel" if member else "folder", "digest": digest, "size_bytes": 0, "by": "ann"}
        return (await lab.raw(who, "POST", "/v1/code", body | {"requirements": digest * requirements}))[0]

    assert [await add("ann", "helpers.py"), await add("ann", "kit", "tools/a.py")] == [201, 201]
    for name in ("helpers.py", "helpers", "Helpers.so", "tools.py", "sitecustomize.py", "json", "depalma", "yarl.py"):
        assert [await add("bob", name), await add("bob", "his", name)] == [403, 403], name
    assert await add("bob", "his", requirements=True) == 403
    assert [await add(who, "helpers.py") for who in ("ada", "ann", "bob")] == [201, 201, 403]
    assert sorted(await asyncio.gather(add("ann", "race"), add("bob", "race"))) == [201, 403]


@pytest.mark.parametrize("name", ["\u0430nn", "Ann", "ann ", "ann\n", "a\u200bnn", "\uff41nn", "", "*", "a" * 33])
async def test_names_that_could_pass_for_others_are_refused(bench: Bench, name: str) -> None:
    problem = await bench.post("/v1/users", {"name": name}, 400)
    assert problem["detail"].startswith(f"name: {name!a} given; allowed: ")
    assert bench.master.state.version == 0


# ---------------------------------------------------------------- the life of tokens


async def test_refusals_do_not_tell_what_exists(lab: Lab) -> None:
    for known, unknown in (("/v1/users/ann/tokens", "/v1/users/x/tokens"), ("/v1/hosts/h1/owner", "/v1/hosts/x/owner")):
        assert await lab("bob", f"DELETE {known}", None, 403) == await lab("bob", f"DELETE {unknown}", None, 403)
    await lab("ada", "DELETE /v1/users/bob/tokens")
    await lab("ada", "DELETE /v1/users/vic")
    tokens = ("bob", "vic", lab.tokens["ann"][:-1], "dpu_000000000000_" + "0" * 64, "dpu_shared_", "x")
    (detail,) = {(await lab(token, "GET /v1/jobs", None, 401))["detail"] for token in tokens}
    assert "ask an administrator" in detail


async def test_no_changed_token_is_taken(lab: Lab) -> None:
    rng, check = random.Random(1), lab.bench.app[API].authentication.by_token
    for token in (lab.tokens["ann"], await lab.sign_in("shared"), token_of(await lab.submit("ann"))):
        assert check(token).role
        for _ in range(500):
            place, put = rng.randrange(len(token)), rng.choice(["", "0", "1", "_", "\u0661", "\udc80", "9" * 5000])
            if (changed := token[:place] + put + token[place + rng.randrange(3) :]) != token:
                with pytest.raises(Problem, match="not valid for this cluster"):
                    check(changed)


@pytest.mark.parametrize("end", ["revoked", "removed", "expired", "demoted"])
async def test_open_requests_end_with_their_token(lab: Lab, end: str, monkeypatch: Any, wait_until: Any) -> None:
    http, url, headers = lab.bench.http, lab.bench.url, lab.headers("ann")
    lines = lab.headers(await lab.sign_in("ann")) | {"Accept": "application/x-ndjson"}
    ended, barriers = asyncio.Event(), lab.bench.master.barriers

    async def slow_body() -> Any:
        yield b'{"kind": "command", '
        await ended.wait()
        yield b'"argv": ["true"]}'

    status = 503 if end == "demoted" else 401
    writing = asyncio.create_task(lab.bench.call("POST", "/v1/jobs", status, data=slow_body(), headers=headers))
    waiting = asyncio.create_task(lab("ann", "GET /v1/jobs/1?until=final&wait=10m", None, status))
    await wait_until(lambda: lab.bench.master.barriers > barriers)
    async with (
        http.get(f"{url}/v1/events?follow=1", headers=lines) as events,
        http.post(f"{url}/v1/results", json={"cursors": {"1": 0}, "follow": True}, headers=headers) as results,
    ):
        if end == "expired":
            move_clock(monkeypatch, 366 * 86_400)
        elif end == "demoted":
            await lab("ada", "PATCH /v1/users/ann", {"role": "viewer"})
        else:
            await lab("ada", "DELETE /v1/users/ann" + "/tokens" * (end == "revoked"))
        ended.set()
        for stream in (events, results):
            with pytest.raises(aiohttp.ClientError):
                await stream.read()
    code = {"expired": "token_expired", "demoted": "rights_changed"}.get(end, "not_authenticated")
    assert [(await request)["code"] for request in (waiting, writing)] == [code, code]
    assert (len(lab.bench.app[API].streams), len(lab.bench.master.state.jobs)) == (0, 1)


async def test_a_code_signs_in_once_and_for_twelve_hours(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    used, late = [{"code": (await lab("ann", "POST /v1/sign-ins", None, 201))["code"]} for _ in range(2)]
    token = (await lab("", "POST /v1/sign-ins/redeem", used))["token"]
    await lab("", "POST /v1/sign-ins/redeem", used, 401)
    assert (await lab.submit(await lab.sign_in("shared"), user="eve")).spec.user == "eve"
    move_clock(monkeypatch, 11 * 3600)
    await lab("", "POST /v1/sign-ins/redeem", late, 401)
    assert (await lab.submit(token)).submitted_by == "ann"
    move_clock(monkeypatch, 12 * 3600)
    assert (await lab(token, "GET /v1/jobs", None, 401))["code"] == "token_expired"


async def test_a_sign_in_ends_alone_and_the_log_names_who_acted(lab: Lab) -> None:
    token, other = await lab.sign_in("shared", {"login": "zoe"}), await lab.sign_in("shared", Depalma_Login="max")
    await lab.submit(token, user="eve")
    await lab(other, "POST /v1/jobs/cancel", {"jobs": [1]})
    await lab.sign_in("ann", {"login": "ada"})

    await lab(token, f"DELETE /v1/sign-ins/{token.split('_')[1]}")

    assert "this sign-in has ended" in (await lab(token, "GET /v1/jobs", None, 401))["detail"]
    assert (await lab(other, "GET /v1/whoami"))["login"] == "max"
    assert [(entry.person, entry.action) for entry in lab.bench.master.state.audit][-6:] == [
        ("zoe", "user.sign_in"), ("max", "user.sign_in"), ("zoe", "job.submit"), ("max", "job.cancel"),
        ("ann", "user.sign_in"), ("zoe", "user.sign_out"),
    ]  # fmt: skip
    assert other.split("_")[1] not in repr(lab.bench.master.state.audit)


async def test_a_copy_belongs_to_the_name_of_the_sign_in(lab: Lab) -> None:
    job = await lab.submit("shared", user="eve")
    token = await lab.sign_in("shared", {"login": "zoe"})

    copy = await lab(token, f"POST /v1/jobs/{job.id}/like", {}, 201)

    assert lab.bench.master.state.jobs[copy["id"]].spec.user == "zoe"


async def test_sign_ins_are_bounded_and_end_with_a_restore(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("depalma.master.state.handlers.users.MAX_SIGN_INS", 3)
    state, of_bob = lab.bench.master.state, await lab.sign_in("bob")
    oldest, *newer = [await lab.sign_in("ann") for _ in range(4)]
    await lab(oldest, "GET /v1/jobs", None, 401)
    for token in (of_bob, *newer):
        await lab(token, "GET /v1/jobs")

    move_clock(monkeypatch, 13 * 3600)
    await lab("ann", "POST /v1/sign-ins", None, 201)

    assert len(state.sign_ins) == len(lab.bench.app[API].sign_in_codes) == 1
    restored, _ = codec.decode(codec.encode(state, ""))
    assert restored.sign_ins == state.sign_ins
    begin_anew(restored, "restored")
    assert restored.sign_ins == {}


async def test_a_task_acts_as_a_user_while_its_job_and_its_user_last(lab: Lab) -> None:
    for who, user, submitted_by in (("ada", "ada", "ada"), ("shared", "e" * 300, "")):
        parent = await lab.submit(who, user=user)
        child = await lab.submit(token_of(parent), user="ann")
        assert (child.spec.user, child.submitted_by) == (user, submitted_by)
        await lab(token_of(parent), "POST /v1/jobs/cancel", {"jobs": [1]}, 403)
        await lab(token_of(parent), "POST /v1/jobs/cancel", {"jobs": [child.id, parent.id]})
        await lab(token_of(parent), "GET /v1/jobs", None, 401)
    token = token_of(lab.bench.master.state.jobs[1])
    await lab(token, "POST /v1/hosts/h1/drain", None, 403)
    await lab(token, "DELETE /v1/users/ann/tokens", None, 403)
    await lab("ann", "DELETE /v1/users/ann/tokens")
    await lab(token, "GET /v1/jobs", None, 401)


async def test_uses_of_all_tokens_take_one_entry(lab: Lab) -> None:
    state = lab.bench.master.state
    version = state.version
    for _ in range(2):
        await note_uses(lab.bench.app[API])
    assert state.version == version + 1
    used = [name for name, user in state.users.by_name.items() if any(t.used_at for t in user.tokens.values())]
    assert used == ["ann", "ada"]


async def test_the_record_has_changes_and_believes_no_claimed_address(lab: Lab) -> None:
    after, began = lab.bench.master.state.version, time.time()
    await lab("bob", "POST /v1/jobs/cancel", {"jobs": [1]}, 403)
    await lab("ada", "PUT /v1/shares/ann", {"weight": -1}, 400)
    await lab("ada", "PUT /v1/shares/ann", {"weight": 2}, Depalma_Forwarded_For="10.0.0.1 " + "0" * 64)
    await lab("shared", "POST /v1/code/retry", {"hosts": ["h1"]}, Depalma_Login="j%C3%BCrgen")
    await lab.raw("ada", "GET", "/v1/snapshot")
    entries, ada = (await lab("ada", f"GET /v1/audit?after={after}"))["entries"], lab.tokens["ada"].split("_")[1]
    assert [tuple(entry.values())[2:] for entry in entries if entry["at"] >= began] == [
        ("ada", True, ada, "127.0.0.1", "order.share", "ann", '{"weight":2.0}'),
        ("jürgen", False, "shared", "127.0.0.1", "code.retry", "h1", ""),
        ("ada", True, ada, "127.0.0.1", "snapshot.save", "", ""),
    ]


@EACH_OTHERS
async def test_only_its_user_shares_a_job(lab: Lab, settings: Settings) -> None:
    job = await lab.submit("ann", ports=["web"])
    sharing = {"jobs": [job.id], "changes": {"share": ["all"]}}
    for action in ("set", "retry"):
        await lab("bob", f"POST /v1/jobs/{action}", sharing, 403)
    await lab("ann", "POST /v1/jobs/set", sharing)
    await lab("vic", f"POST /v1/jobs/{job.id}/tunnel", {}, 403)
    for way in ("exec", "attach"):
        await lab("bob", f"POST /v1/jobs/{job.id}/{way}", {}, 403)


@pytest.mark.parametrize("settings", [Settings(others="list")])
async def test_neither_a_name_nor_a_checkpoint_leads_to_the_job_of_another_user(lab: Lab) -> None:
    spec = {"kind": "command", "argv": ["true"], "name": "mine.py", "checkpoint": "ckpt"}
    job = json.loads((await lab.raw("ann", "POST", "/v1/jobs", spec))[1])["id"]
    heir = spec | {"after": [{"job": job, "when": "any", "checkpoint": True}]}
    for who, statuses in (("bob", (404, 403)), ("ann", (200, 201))):
        by_name = await lab.raw(who, "GET", "/v1/jobs/mine.py")
        assert (by_name[0], (await lab.raw(who, "POST", "/v1/jobs", heir))[0]) == statuses
