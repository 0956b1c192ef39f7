"""What the dry runs on code, data sets and webhooks say, and what the audit log says of a rollback."""

import pytest

from tests.unit.api.test_api_users import lab  # noqa: F401
from tests.unit.api.writes.stored import URL, add_code, add_data


async def dry(bench, request, body=None, status=200, **more):
    method, path = request.split()
    return await bench.call(method, path, status, json=body, params={"dry_run": 1}, **more)


async def test_a_replay_says_what_it_sends_and_what_it_skips(bench):
    await bench.post("/v1/webhooks", {"name": "ci", "url": URL}, 201)
    nothing = await dry(bench, "POST /v1/webhooks/ci/replay", {"from": 1})
    assert (nothing["will"], nothing["loses"], len(nothing["will_not"])) == ([], [], 1)
    for _ in range(3):
        await bench.post("/v1/webhooks/ci/test")

    refused = await dry(bench, "POST /v1/webhooks/ci/replay", {"from": 2}, 400)
    skip = await dry(bench, "POST /v1/webhooks/ci/replay", {"from": 2, "skip": True})

    assert "with skip" in refused["detail"]
    assert skip["will"] == [f"It sends 2 events to {URL}, from id 2 on."]
    assert skip["loses"] == ["It skips 1 event before id 2, which the receiver has not had."]
    assert (await dry(bench, "PATCH /v1/webhooks/ci", {"keep": 2}))["loses"]
    assert not (await dry(bench, "PATCH /v1/webhooks/ci", {"keep": 3}))["loses"]


async def test_a_dry_run_shows_no_secret_and_another_webhook_of_the_name_is_not_removed(bench):
    secret = (await bench.post("/v1/webhooks", {"name": "ci", "url": URL, "by": "ann"}, 201))["secret"]
    renewal = await dry(bench, "PATCH /v1/webhooks/ci", {"new_secret": True})
    assert renewal == await dry(bench, "PATCH /v1/webhooks/ci", {"new_secret": True})
    assert secret not in str(renewal)
    shown = await dry(bench, "DELETE /v1/webhooks/ci")
    await bench.call("DELETE", "/v1/webhooks/ci", 200)
    await bench.post("/v1/webhooks", {"name": "ci", "url": URL, "by": "bob"}, 201)

    await bench.call("DELETE", f"/v1/webhooks/ci?shown={shown['digest']}", 409)


@pytest.mark.parametrize(
    ("request_", "body"),
    [
        ("POST /v1/webhooks", {"name": "ci", "url": "ftp://x"}),
        ("PATCH /v1/webhooks/none", {"url": URL}),
        ("POST /v1/webhooks/none/test", None),
        ("POST /v1/code/run", {"argv": []}),
        ("POST /v1/code/retry", {"hosts": ["none"]}),
        ("PATCH /v1/data/none", {"readers": []}),
        ("PATCH /v1/data/scans", {"readers": ["nobody"]}),
        ("POST /v1/data/scans/from-job", {"job": 9}),
    ],
)
async def test_a_dry_run_is_refused_as_the_write_is(bench, request_, body):
    await bench.post(*await add_data(bench), 201)
    method, path = request_.split()
    async with bench.http.request(method, bench.url + path, json=body) as answer:
        assert answer.status >= 400
        assert await dry(bench, request_, body, answer.status) == await answer.json(content_type=None)


async def test_code_and_data_that_are_there_already_are_not_announced_as_new(bench):
    for path, body in (await add_code(bench), await add_data(bench)):
        await bench.post(path, body, 201)
        again = await dry(bench, f"POST {path}", body)
        assert (again["will"], len(again["will_not"])) == ([], 1)


async def test_a_dry_run_checks_a_users_code_and_names_the_loss_of_anothers_data(lab):  # noqa: F811
    body = {"name": "pkg", "kind": "folder", "digest": await lab.upload("bob", b"no archive"), "size_bytes": 10}
    assert "code add" in (await lab("bob", "POST /v1/code?dry_run=1", body, 400))["detail"]

    await lab.bench.post(*await add_data(lab.bench), 201, headers=lab.headers("ada"))
    _, body = await add_data(lab.bench, b"other")
    assert not (await lab("ada", "POST /v1/data?dry_run=1", body))["loses"]
    await dry(lab.bench, "POST /v1/data", body, 409)
    forced = await dry(lab.bench, "POST /v1/data", body | {"force": True})
    assert forced["loses"] == ["Version 1 of ada's scans stays only while a job has it."]


async def test_the_audit_log_names_a_rollback_and_its_target(bench):
    await bench.post(*await add_code(bench), 201)
    for index in (0, 1):
        await bench.post("/v1/code/rollback", {"index": index}, 201)

    entries = [(entry["action"], entry["target"]) for entry in (await bench.get("/v1/audit?action=code"))["entries"]]

    assert entries == [("code.add", "pkg"), ("code.rollback", "entry 0"), ("code.rollback", "entry 1")]
