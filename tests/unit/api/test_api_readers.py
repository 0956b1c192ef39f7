"""The readers of jobs and data sets: who names them, and what becomes of them in schedules and in the archive."""

from __future__ import annotations

import asyncio
import time

import pytest
from msgspec.structs import replace

from depalma.common.config import Settings
from depalma.master.leader.timers import tick_of
from depalma.master.state import commands as c
from depalma.master.state.commands.base import Origin
from depalma.model import JobSpec
from depalma.model.jobs import DataVersion
from tests.unit.api.conftest import wait_until
from tests.unit.api.test_api_users import JOB, WORDS, Lab, token_of
from tests.unit.api.test_api_users import lab as lab
from tests.unit.state.kind_examples import TREE


async def set_readers(lab: Lab, *names: str, who: str = "ann", status: int = 200) -> None:
    await lab(who, "POST /v1/jobs/set", {"jobs": [1], "changes": {"readers": names}}, status)


async def reads(lab: Lab, who: str) -> bool:
    """Returns whether a caller reads job 1, which all ways must agree on."""
    views = [await lab(who, f"GET {path}") for path in ("/v1/jobs/1", "/v1/jobs?all=1", "/v1/search/jobs?archive=1")]
    ranking, _ = await lab.raw(who, "GET", "/v1/ranking?jobs=1")
    [answer] = {*(WORDS in str(view) for view in views), ranking == 200}
    return answer


async def archive_first_job(lab: Lab) -> None:
    await lab.bench.master.archive.keep([1])
    lab.bench.master.apply(c.ForgetJobs((1,), time.time()))


@pytest.mark.parametrize("who", ["ann", "shared"])
async def test_an_unknown_reader_is_refused_on_every_way(lab: Lab, who: str) -> None:
    job = JOB | {"readers": ["bob", "bbo"]}
    for request, body in {
        "POST /v1/jobs": job,
        "POST /v1/trials": job,
        "POST /v1/graphs": {"jobs": [job]},
        "POST /v1/schedules": {"name": "t", "cron": "@daily", "job": job},
        "POST /v1/jobs/set": {"jobs": [1], "changes": {"readers": ["bbo"]}},
        "POST /v1/jobs/retry": {"jobs": [1], "changes": {"readers": ["bbo"]}},
    }.items():
        assert "there is no user 'bbo'" in (await lab(who, request, body, 400))["detail"], request


@pytest.mark.parametrize("settings", [Settings(), Settings(others="change")])
async def test_only_the_owner_names_readers(lab: Lab) -> None:
    await set_readers(lab, "bob")
    await set_readers(lab, "all", who="bob", status=403)
    await lab("bob", "POST /v1/jobs/retry", {"jobs": [1], "changes": {"readers": ["all"]}}, 403)
    await set_readers(lab, who="ada")


async def test_all_means_users_and_a_copy_has_no_readers(lab: Lab) -> None:
    await set_readers(lab, "all", "vic")
    assert [await reads(lab, who) for who in ("bob", "vic")] == [True, False]
    assert (await lab("ann", "POST /v1/jobs/1/like", {}, 201))["id"] == 2
    assert (await lab("bob", "GET /v1/jobs/2"))["readers"] == []


async def test_readers_at_submission_are_in_the_audit_log(lab: Lab) -> None:
    job = JOB | {"readers": ["bob"]}
    await lab("ann", "POST /v1/jobs", job, 201)
    await lab("ann", "POST /v1/graphs", {"jobs": [job]}, 201)
    await lab("ann", "POST /v1/schedules", {"name": "t", "cron": "@daily", "job": job}, 201)
    assert all('"readers":["bob"]' in entry.detail for entry in list(lab.bench.master.state.audit)[-3:])


async def test_closing_a_job_ends_a_read_that_waits(lab: Lab) -> None:
    await set_readers(lab, "bob")
    waiting = asyncio.create_task(lab.raw("bob", "GET", "/v1/tasks/1.0/logs?wait=50s"))
    await wait_until(lambda: lab.bench.master.notifier._callbacks)
    await set_readers(lab)
    assert (await waiting)[0] == 403


async def test_an_archived_job_keeps_its_readers_but_not_for_a_new_user_of_that_name(lab: Lab) -> None:
    await lab("ann", "POST /v1/jobs/cancel", {"jobs": [1]})
    await set_readers(lab, "bob")
    await archive_first_job(lab)
    assert await reads(lab, "bob")

    await lab("ada", "DELETE /v1/users/bob")
    lab.tokens["bob"] = (await lab("ada", "POST /v1/users", {"name": "bob"}, 201))["token"]

    assert not await reads(lab, "bob")
    assert "it is archived" in (await lab("bob", "GET /v1/tasks/1.0/logs", None, 403))["detail"]


async def test_a_job_that_is_closed_while_it_is_archived_stays_closed(lab: Lab) -> None:
    await lab("ann", "POST /v1/jobs/cancel", {"jobs": [1]})
    await set_readers(lab, "bob")
    await lab.bench.master.archive.keep([1])
    await set_readers(lab)
    await archive_first_job(lab)
    assert not await reads(lab, "bob")


async def test_a_schedule_skips_its_runs_while_its_data_set_is_closed(lab: Lab) -> None:
    master, at = lab.bench.master, time.time()
    master.apply(c.AddDataSet("", "cohort", "ann", TREE, 1, 2, at))
    spec = JobSpec(kind="command", argv=("true",), user="bob", data=(DataVersion("cohort", 1, TREE, "ann"),))
    master.apply(c.AddSchedule("", "t", spec, "@daily", "UTC", at, at), Origin("bob", True, "token", "", "", ""))

    def runs(*, is_private: bool = True) -> bool:
        schedule = master.state.schedules["t"]
        return master.apply(replace(tick_of(schedule, schedule.next_at), is_private=is_private)).value is not None

    assert (runs(), runs(is_private=False)) == (False, True)
    assert "bob is not among the readers" in (await lab("vic", "GET /v1/schedules/t"))["problem"]
    await lab("ann", "PATCH /v1/data/cohort", {"readers": ["bob"]})
    assert not (await lab("vic", "GET /v1/schedules/t"))["problem"]
    assert runs()
    master.apply(c.RemoveDataSet("", "cohort", "ann", at))
    assert not runs()


async def test_a_schedule_behind_a_held_job_is_an_alert(lab: Lab) -> None:
    async def alerts() -> list[str]:
        return [one["text"] for one in (await lab("ann", "GET /v1/alerts"))["alerts"] if one["about"] == "schedules"]

    await lab("ann", "POST /v1/schedules", {"name": "t", "cron": "@daily", "job": JOB, "overlap": "skip"}, 201)
    schedule = lab.bench.master.state.schedules["t"]
    job = lab.bench.master.apply(tick_of(schedule, schedule.next_at)).value
    assert await alerts() == []

    await lab("ann", "POST /v1/jobs/hold", {"jobs": [job]})
    assert await alerts() == ["Schedule t will not run until somebody acts."]
    assert f"{job}, is held" in (await lab("ann", "GET /v1/schedules/t"))["problem"]
    await lab("ann", "POST /v1/jobs/release", {"jobs": [job]})
    await lab("ann", "POST /v1/jobs/suspend", {"jobs": [job]})
    assert f"{job}, is suspended" in (await lab("ann", "GET /v1/schedules/t"))["problem"]
    await lab("ann", "POST /v1/jobs/resume", {"jobs": [job]})
    assert await alerts() == []

    await lab("ann", "POST /v1/jobs/set", {"jobs": [job], "changes": {"gpus": 1}})
    assert f"{job}, can never start" in (await lab("ann", "GET /v1/schedules/t"))["problem"]


async def test_without_users_tasks_read_all_jobs(bench) -> None:
    friends = Lab(bench, {"shared": "u" * 40})
    await friends.submit("shared", user="ann")
    task = token_of(await friends.submit("shared", user="bob", argv=["true"]))
    assert await reads(friends, task)
    await friends("shared", "POST /v1/users", {"name": "ann"}, 201)
    assert not await reads(friends, task)


async def test_the_removal_of_a_job_names_the_kept_jobs_of_other_users(lab: Lab) -> None:
    source = await lab.submit("ann", readers=["bob"])
    kept = await lab.submit("bob", keep=True, after=[{"job": source.id, "when": "any", "files": "."}])
    await lab("ada", "POST /v1/jobs/cancel", {"jobs": [kept.id, source.id]})
    assert f"job {kept.id} of bob is kept" in str((await lab("ann", f"GET /v1/jobs/{source.id}"))["lifetimes"])
    preview = await lab("ann", "POST /v1/jobs/remove?dry_run=1", {"jobs": [source.id]})
    assert f"The kept job {kept.id} of bob was made from job {source.id}" in str(preview["loses"])
    assert (await lab("ann", "POST /v1/jobs/remove", {"jobs": [source.id]}))["removed"] == [source.id]
