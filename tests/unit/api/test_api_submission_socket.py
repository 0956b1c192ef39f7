"""The socket over which released clients submit: it does what a POST does, or closes and leaves the work to one."""

from __future__ import annotations

import contextlib
import uuid
from typing import TYPE_CHECKING, Any

import aiohttp
import msgspec
import pytest

from depalma import items
from depalma.model.credential_headers import LOGIN_HEADER
from depalma.model.wire import Submission, SubmissionAnswer
from tests.unit.api.test_api_users import Lab, lab  # noqa: F401

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

SPEC = msgspec.Raw(msgspec.msgpack.encode({"kind": "command", "argv": ["true"]}))


def connect(bench: Bench, token: str = "u" * 40) -> Any:
    headers = {"Authorization": f"Bearer {token}", LOGIN_HEADER: "somebody"}
    return bench.http.ws_connect(f"{bench.url}/v1/submissions", headers=headers)


async def submit(socket: Any, job: int = 0, key: str = "", **options: Any) -> SubmissionAnswer | None:
    """Submits a job, or adds two tasks to `job`. Returns None if the socket is closed instead."""
    tasks = {"arguments": {"inline": items.pack([b"a", b"b"])}, "count": 2}
    body = msgspec.msgpack.encode(tasks if job else {"kind": "command", "argv": ["true"], **options})
    with contextlib.suppress(ConnectionError):
        await socket.send_bytes(
            msgspec.msgpack.encode(Submission(job, key or uuid.uuid4().hex, 0, "", msgspec.Raw(body)))
        )
    message = await socket.receive(30)
    is_answered = message.type is aiohttp.WSMsgType.BINARY
    return msgspec.msgpack.decode(message.data, type=SubmissionAnswer) if is_answered else None


async def test_jobs_and_tasks_are_taken_until_one_is_refused(bench: Bench) -> None:
    async with connect(bench) as socket:
        assert await submit(socket, open=True) == SubmissionAnswer(1, 0, bench.master.state.version)
        assert [(await submit(socket, job=1)).first for _ in range(2)] == [1, 3]
        assert await submit(socket, retries=-5) is None
    assert [job.total for job in bench.master.state.jobs.values()] == [5]


async def test_a_post_with_the_same_key_finds_the_job(bench: Bench) -> None:
    async with connect(bench) as socket:
        await submit(socket, key="once")

    headers = {"Idempotency-Key": "once", "Depalma-Seen": "0"}
    assert (await bench.post("/v1/jobs", {"kind": "command", "argv": ["true"]}, 201, headers=headers))["id"] == 1
    assert list(bench.master.state.jobs) == [1]


async def test_a_user_has_the_permissions_and_the_name_that_http_gives(lab: Lab) -> None:  # noqa: F811
    state, anns = lab.bench.master.state, await lab.submit("ann", open=True)
    for refused in ({"job": anns.id}, {"user": "ann"}, {"priority": 5}):
        async with connect(lab.bench, lab.tokens["bob"]) as socket:
            own = state.jobs[(await submit(socket)).id]
            assert (own.spec.user, own.submitted_by, state.audit[-1].person) == ("bob", "bob", "bob")
            assert await submit(socket, **refused) is None
        assert (anns.total, max(state.jobs)) == (1, own.id)


@pytest.mark.parametrize("end", ["DELETE /v1/users/bob/tokens", "PATCH /v1/users/bob"])
async def test_an_open_socket_takes_nothing_after_the_end_of_its_token(lab: Lab, end: str) -> None:  # noqa: F811
    async with connect(lab.bench, lab.tokens["bob"]) as socket:
        await lab("ada", end, {"role": "viewer"} if "PATCH" in end else None)
        before = list(lab.bench.master.state.jobs)

        assert await submit(socket) is None
    assert list(lab.bench.master.state.jobs) == before


@pytest.mark.parametrize(
    "message",
    [
        b"",
        b"\xc1",
        "text",
        bytes(70_000),
        msgspec.msgpack.encode(Submission(0, "", 0, "", SPEC)),
        msgspec.msgpack.encode(Submission(0, "a\0b", 0, "", SPEC)),
        msgspec.msgpack.encode(Submission(0, "key", -1, "", SPEC)),
        msgspec.msgpack.encode(Submission(7, "key", 0, "", SPEC)),
        msgspec.msgpack.encode(Submission(0, "key", 0, "", msgspec.Raw(b"\x91" * 5000 + b"\x90"))),
    ],
    ids=range(9),
)
async def test_what_is_no_submission_ends_the_socket(bench: Bench, message: Any, caplog: Any) -> None:
    async with bench.http.ws_connect(f"{bench.url}/v1/submissions") as socket:
        await (socket.send_str if isinstance(message, str) else socket.send_bytes)(message)
        assert (await socket.receive(30)).type is not aiohttp.WSMsgType.BINARY
    assert not bench.master.state.jobs
    assert "failed" not in caplog.text


@pytest.mark.parametrize("why", ["idle", "deposed"])
async def test_the_master_closes_it(bench: Bench, monkeypatch: pytest.MonkeyPatch, why: str) -> None:
    monkeypatch.setattr("depalma.api.routes.submission_socket.IDLE_S", 0.01 if why == "idle" else 600)
    async with bench.http.ws_connect(f"{bench.url}/v1/submissions") as socket:
        if why == "deposed":
            bench.master.stop_leading()
        assert (await socket.receive(30)).type is aiohttp.WSMsgType.CLOSE
