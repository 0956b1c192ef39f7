"""What the master says can be done with a job, and what it says an action will do, is what then happens."""

from __future__ import annotations

import asyncio
from random import Random
from types import SimpleNamespace
from typing import Any

import click
import pytest

from depalma.client.connecting.login import login_name
from depalma.master.api.job_actions import DONE
from depalma.master.state.commands import CancelJobs, HoldJobs, SuspendJobs
from depalma.model import Dependency
from tests.support.seeds import SEED
from tests.unit.api.test_option_paths import Lab, lab

__all__ = ["lab"]
ABORTED = 130


def fill(bench, rng: Random) -> list[int]:
    """Submits a few jobs that wait for each other in all ways, and brings them into various states."""
    state, jobs = bench.master.state, []
    for _ in range(6):
        awaited = rng.sample(jobs, min(len(jobs), rng.randrange(3)))
        kinds = [{}, {}, {"each": True}, {"task": 1}]
        after = tuple(Dependency(job, when=rng.choice(["ok", "ok", "any"]), **rng.choice(kinds)) for job in awaited)
        jobs.append(bench.submit(count=2, after=after))
    for job in jobs:
        if state.jobs[job].ready and not state.jobs[job].blocked and rng.random() < 0.5:
            bench.assign(job, 0, 1)
            for task in (0, 1):
                bench.finish(job, task, outcome=rng.choice(["succeeded", "failed"]))
        if command := rng.choice([None, None, None, None, CancelJobs, HoldJobs, SuspendJobs]):
            bench.master.apply(command("", (job,), 1.0))
    return jobs


@pytest.mark.parametrize("action", ["retry", "hold", "release", "suspend", "resume", "cancel"])
async def test_an_action_is_offered_and_previewed_just_if_it_changes_the_job(bench, action: str) -> None:
    rng, state = Random(f"{SEED}{action}"), bench.master.state
    bench.host_up()
    for _ in range(25):
        jobs = fill(bench, rng)
        job, path = rng.choice(jobs[:4]), f"/v1/jobs/{action}"
        body = {"jobs": [job], **({"cancelled": True} if action == "retry" else {})}
        is_offered = action in (await bench.get(f"/v1/jobs/{job}"))["actions"]
        version, before = state.version, {one: state.jobs[one].counts().cancelled for one in jobs}

        preview = await bench.post(f"{path}?dry_run=1", body)

        assert state.version == version
        if action == "retry" and (causes := (await bench.get(f"/v1/jobs/{job}/why"))["causes"]):
            assert {cause["id"] for cause in causes} <= set(preview["jobs"]), "the retry goes to the earlier failures"
            continue
        assert (job in preview["jobs"], bool(preview["will"]), not preview["will_not"]) == (is_offered,) * 3
        if "retry that job too" in str(preview["will_not"]):
            assert "cannot run again" in (await bench.post(path, body, 409))["detail"]
            continue
        done = await bench.post(f"{path}?shown={preview['digest']}", body)
        changed = done.get("changed", done.get("cancelled"))
        assert (job in changed, done.get("not_done", [])) == (is_offered, preview["will_not"])
        touched = {one for one in jobs if state.jobs[one].counts().cancelled != before[one]}
        assert touched <= set(preview["jobs"]), "no job is hit unannounced"
        for one in jobs:
            if f"Job {one} of the shared token depends on job {job}, and will be cancelled too." in preview["loses"]:
                assert state.jobs[one].cancelled


async def test_a_job_that_begins_is_a_change_and_the_progress_of_a_sweep_is_not(bench) -> None:
    bench.host_up()
    body = {"jobs": [bench.submit(count=5, user="ann", name="sweep")]}
    waiting = await bench.post("/v1/jobs/cancel?dry_run=1", body)
    bench.assign(1, 0)
    bench.start(1, 0)

    assert (await bench.post(f"/v1/jobs/cancel?shown={waiting['digest']}", body, 409))["code"] == "preview_changed"

    running = await bench.post("/v1/jobs/cancel?dry_run=1", body)
    assert running["will"] == ["Job 1 (sweep) of ann will be cancelled, with 1 running task and 4 waiting tasks."]
    assert running["loses"] == ["1 running task of job 1 will be killed."]
    bench.finish(1, 0)
    path, key = f"/v1/jobs/cancel?shown={running['digest']}", {"Idempotency-Key": "once"}
    for _ in range(2):
        assert await bench.post(path, body, headers=key) == {"cancelled": [1]}
    await bench.post(path, body, 409)


async def test_many_busy_jobs_can_be_cancelled_but_not_with_one_of_another_user(bench) -> None:
    bench.host_up()
    jobs = [bench.submit(user="ann") for _ in range(30)]
    body = {"action": "cancel", "search": {"state": "queued,running"}, "newest": 30}
    bench.assign(1, 0)
    shown = await bench.post("/v1/jobs/bulk?dry_run=1", body)
    assert shown["will"] == ["30 jobs of ann (1-30) will be cancelled, with 1 running task and 29 waiting tasks."]
    path = f"/v1/jobs/bulk?shown={shown['digest']}"

    waiter = bench.submit(user="bob", name="report", after=(Dependency(7),))
    await bench.post(path, body, 409)
    [_, lost] = (await bench.post("/v1/jobs/bulk?dry_run=1", body))["loses"]
    assert lost == f"Job {waiter} (report) of bob depends on job 7, and will be cancelled too."

    await bench.post("/v1/jobs/cancel", {"jobs": [waiter]})
    bench.finish(1, 0)
    bench.assign(2, 0)
    for _ in range(2):
        done = await bench.post(path, body, headers={"Idempotency-Key": "once"})
        assert (done["matched"], done["changed"]) == (len(jobs) - 1,) * 2


async def test_each_caller_gets_the_actions_that_are_theirs(bench) -> None:
    headers = {}
    for name, role in {"ann": "user", "bob": "user", "ada": "admin", "vera": "viewer"}.items():
        token = (await bench.post("/v1/users", {"name": name, "role": role}, 201))["token"]
        headers[name] = {"Authorization": f"Bearer {token}"}
    spec = {"kind": "command", "argv": ["true"], "outputs": ["**"]}
    await bench.post("/v1/jobs", spec, 201, headers=headers["ann"])

    async def actions(name: str) -> set[str]:
        [row] = (await bench.get("/v1/search/jobs?sort=id&limit=1", headers=headers[name]))["jobs"]
        assert row["actions"] == (await bench.get("/v1/jobs/1", headers=headers[name]))["actions"]
        return set(row["actions"])

    common = {"read", "hold", "suspend", "cancel", "set", "readers", "keep"}
    assert await actions("ann") == common | {"again", "again_task"}
    assert await actions("ada") == common | {"raise_priority"}
    assert await actions("bob") == await actions("vera") == set()
    await bench.post("/v1/jobs/cancel?dry_run=1", {"jobs": [1]}, 403, headers=headers["bob"])

    bench.host_up()
    bench.assign(1, 0)
    bench.finish(1, 0)
    assert (await actions("ann")) & {*DONE, "remove"} == {"remove"}
    bench.submit(after=(Dependency(1, files="."),))
    assert "remove" not in await actions("ann")


async def test_the_command_line_asks_from_the_preview_and_again_if_it_has_changed(lab: Lab, bench, monkeypatch) -> None:
    bench.host_up()
    alone, job = bench.submit(), bench.submit()
    waiter = bench.submit(user="bob", after=(Dependency(job),))
    loop, questions = asyncio.get_running_loop(), []

    async def begin() -> None:
        bench.assign(job, 0)

    def confirm(question: str, **_: Any) -> None:
        questions.append(question)
        if len(questions) == 1:
            asyncio.run_coroutine_threadsafe(begin(), loop).result()

    def scenario() -> None:
        assert lab.client.preview(lab.client.cancel, job).jobs == [job, waiter]
        assert lab.client.preview(lab.client.cancel, f"{job}.0").jobs == [job]
        lab.ctl("cancel", str(alone))
        assert questions == []
        lab.ctl("cancel", str(job))

    monkeypatch.setattr("depalma.ctl.questions.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    monkeypatch.setattr(click, "confirm", confirm)
    await asyncio.to_thread(scenario)

    assert questions == ["Cancel 1 job?"] * 2
    assert all(bench.master.state.jobs[one].cancelled for one in (alone, job))


@pytest.mark.parametrize("most_characters", [4000, 0])
async def test_a_search_never_acts_on_a_job_that_was_not_shown(bench, monkeypatch, most_characters: int) -> None:
    monkeypatch.setattr("depalma.master.api.previews._MOST_CHARACTERS", most_characters)
    jobs = [bench.submit(user="ann") for _ in range(30)]
    await bench.post("/v1/jobs/cancel", {"jobs": [job for job in jobs if job != 7]})
    body = {"action": "retry", "search": {"state": "cancelled"}, "newest": 30}
    path = f"/v1/jobs/bulk?shown={(await bench.post('/v1/jobs/bulk?dry_run=1', body))['digest']}"

    await bench.post("/v1/jobs/cancel", {"jobs": [7]})

    for wrong in (path, path[:-6], f"{path}.", f"{path.partition('.')[0]}.é"):
        assert (await bench.post(wrong, body, 409))["code"] == "preview_changed"
    await bench.post("/v1/jobs/retry", {"jobs": [7], "cancelled": True})
    assert (await bench.post(path, body))["changed"] == 29


async def test_tasks_that_have_yet_to_be_found_are_not_counted(lab: Lab, bench) -> None:
    await asyncio.to_thread(lab.ctl, "submit", "--output", "shards", "--", "true")
    await asyncio.to_thread(lab.ctl, "submit", "--each-file", "job:2/shards/*", "--", "wc", "{}")
    for action in ("cancel", "retry"):
        body = {"jobs": [3], **({"cancelled": True} if action == "retry" else {})}
        [will] = (await bench.post(f"/v1/jobs/{action}?dry_run=1", body))["will"]
        assert will.endswith(f"will be {DONE[action]}, with a task for each file.")
        await bench.post(f"/v1/jobs/{action}", body)


async def test_the_removal_of_a_data_set_names_the_jobs_with_a_task_for_each_of_its_files(lab: Lab, bench) -> None:
    await asyncio.to_thread(lab.ctl, "data", "add", "corpus", ".")
    await asyncio.to_thread(lab.ctl, "submit", "--hold", "--each-file", "data:corpus/a*", "--", "wc", "{}")
    assert "(ids: 2)" in str((await bench.call("DELETE", "/v1/data/corpus?dry_run=1", 200))["will_not"])


@pytest.fixture
def questions(monkeypatch) -> list[str]:
    """Puts the command line at a terminal, where every question is noted and declined."""
    asked: list[str] = []

    def confirm(question: str, **_: Any) -> None:
        asked.append(question)
        raise click.Abort

    monkeypatch.setattr("depalma.ctl.questions.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    monkeypatch.setattr(click, "confirm", confirm)
    return asked


@pytest.mark.parametrize(
    ("action", "before"),
    [("cancel", None), ("hold", None), ("suspend", None),
     ("retry", CancelJobs), ("release", HoldJobs), ("resume", SuspendJobs)],
)  # fmt: skip
async def test_a_terminal_asks_about_the_jobs_of_others(lab: Lab, bench, questions, action: str, before) -> None:
    own, foreign = bench.submit(user=login_name()), bench.submit(user="bob")
    if before:
        bench.master.apply(before("", (own, foreign), 1.0))
    await asyncio.to_thread(lab.ctl, action, own)
    assert questions == []
    version = bench.master.state.version

    assert "of bob will be" in await asyncio.to_thread(lab.ctl, action, foreign, code=ABORTED)

    assert (questions, bench.master.state.version) == ([f"{action.capitalize()} 1 job?"], version)
    assert DONE[action] in await asyncio.to_thread(lab.ctl, action, foreign, "--yes")


async def test_a_retry_asks_before_it_revives_the_job_of_another(lab: Lab, bench, questions) -> None:
    own = bench.submit(user=login_name())
    bench.submit(user="bob", after=(Dependency(own),))
    bench.master.apply(CancelJobs("", (own,), 1.0))
    assert "of bob depends on" in await asyncio.to_thread(lab.ctl, "retry", own, code=ABORTED)


@pytest.mark.parametrize(
    ("words", "spec", "asks"),
    [
        ("drain h1 --deadline 0", {}, True),
        ("drain h1 --deadline 0", {"checkpoint": "c"}, False),
        ("drain h1 --deadline 0", {"checkpoint": "c", "user": "bob"}, True),
        ("drain h1", {"user": "bob"}, False),
        ("remove h2", {}, True),
        ("revoke h2", {}, True),
        ("pause h1 --remote", {}, True),
        ("pause h1 --remote --for 1m", {}, False),
        ("set h1 --owner hours=sat-sun", {}, True),
        ("set h1 --owner lower_s=1", {}, False),
    ],
)
async def test_a_terminal_asks_before_a_host_loses_anything(lab: Lab, bench, questions, words, spec, asks) -> None:
    bench.host_up()
    await bench.post("/v1/hosts", {"name": "h2"}, 201)
    bench.assign(bench.submit(**{"user": login_name(), **spec}), 0)
    await asyncio.to_thread(lab.ctl, "host", *words.split(), code=ABORTED * asks)
    assert len(questions) == asks


@pytest.mark.parametrize("words", ["set NAME --role viewer", "revoke NAME", "remove NAME"])
async def test_a_terminal_asks_before_the_last_administrator_goes(lab: Lab, bench, questions, words) -> None:
    for name in ("ada", "bob"):
        await bench.post("/v1/users", {"name": name, "role": "admin"}, 201)
    await asyncio.to_thread(lab.ctl, "user", *words.replace("NAME", "bob").split())
    assert questions == []
    said = await asyncio.to_thread(lab.ctl, "user", *words.replace("NAME", "ada").split(), code=ABORTED)
    assert "ada is the last administrator" in said


async def test_a_drain_may_restart_other_jobs_than_it_has_shown_but_not_those_of_another_user(bench) -> None:
    bench.host_up()
    first, second, of_bob = bench.submit(user="ann"), bench.submit(user="ann"), bench.submit(user="bob")
    bench.assign(first, 0)
    body = {"deadline_s": 60}
    path = f"/v1/hosts/h1/drain?shown={(await bench.post('/v1/hosts/h1/drain?dry_run=1', body))['digest']}"
    bench.assign(of_bob, 0)
    await bench.post(path, body, 409)
    bench.finish(of_bob, 0)
    bench.assign(second, 0)
    await bench.post(path, body)
