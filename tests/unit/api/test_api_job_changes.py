"""The details of a job, and who may change or copy one."""

import pytest

from depalma.common.config import Settings
from tests.unit.api.test_api_users import SECRET, WORDS
from tests.unit.api.test_api_users import lab as lab


@pytest.mark.parametrize("settings", [Settings(others="change")])
async def test_only_its_user_may_copy_a_job(lab):
    for who in ("bob", "vic", "ada", "shared"):
        await lab(who, "POST /v1/jobs/1/like", {}, 403)
    await lab("ann", "POST /v1/jobs/1/like", {"changes": {"priority": 5}}, 403)
    assert "changes.cpus" in (await lab("ann", "POST /v1/jobs/1/like", {"changes": {"cpus": "x"}}, 400))["detail"]
    created = await lab("ann", "POST /v1/jobs/1/like", {"changes": {"gpus": 3, "env": {"A": "1"}}}, 201)
    assert created["warning"].startswith("No host can ever run job 2: it needs 3 GPUs")
    assert lab.bench.master.state.jobs[2].spec.env == {"DB": SECRET, "A": "1"}


@pytest.mark.parametrize("action", ["set", "retry"])
async def test_changes_need_permission_and_are_in_the_audit_log(lab, action):
    state, request = lab.bench.master.state, f"POST /v1/jobs/{action}"
    await lab("bob", request, {"jobs": [1], "changes": {"cpus": 2}}, 403)
    await lab("ann", request, {"jobs": [1], "changes": {"priority": 5}}, 403)
    assert "3 GPUs" in (await lab("ann", request, {"jobs": [1], "changes": {"gpus": 3}}))["warnings"][0]
    entry = state.audit[-1]
    assert (entry.person, entry.action, entry.detail) == ("ann", f"job.{action}", '{"changes":{"gpus":3}}')


@pytest.mark.parametrize("settings", [Settings(others="list")])
async def test_a_view_says_what_was_asked_and_hides_the_rest_from_others(lab):
    assert (await lab("ann", "GET /v1/jobs/1"))["dependents"] == []
    await lab.submit(
        "ann", argv=["echo", f"{WORDS} $x"], cwd=f"/{WORDS}", stdout=WORDS, timeout_s=60, after=[{"job": 1}]
    )
    view = await lab("ann", "GET /v1/jobs/2")
    assert (view["command_line"], view["asked"]["timeout_s"]) == (f"echo '{WORDS} $x'", 60)
    assert view["verdict"] == "Job 2 waits for job 1 to succeed."
    assert (await lab("ann", "GET /v1/jobs/1"))["dependents"] == [2]
    assert WORDS not in str(await lab("bob", "GET /v1/jobs/2"))
