"""Ranking the tasks of several jobs, live and archived."""

from __future__ import annotations

import hashlib
import math
import pickle
import random
import time
import zlib
from typing import Any

import msgspec
import pytest

from depalma import items
from depalma.client.jobs.ranking import flat_table
from depalma.common.config import Settings
from depalma.master.api.views import ranking
from depalma.master.jobarchive import record as records
from depalma.master.jobarchive.arguments import without_secrets
from depalma.master.jobarchive.curve_collector import CurveCollector, CurveSource
from depalma.master.state.steps import BATCH, at_once
from depalma.model import Payload
from depalma.model.output.progress import AttemptCurves
from depalma.model.output.ranking import RankedTasks
from depalma.model.output.reported_values import packed_values
from tests.support.maps import map_task
from tests.support.seeds import SEED
from tests.unit.api.conftest import Bench
from tests.unit.api.test_api_archive import forget

LINE = "train --lr {1} --state {2}"
End = tuple[str, dict[str, float | None]]


def good(*losses: float | None) -> list[End]:
    return [("succeeded", {"loss": loss}) for loss in losses]


def inline(arguments: list[bytes]) -> Payload:
    data = items.pack(arguments)
    return Payload(inline=data, size_bytes=len(data))


def sweep(bench: Bench, ends: list[End], **spec: Any) -> int:
    """Runs a job whose task N has the rate `N.5`."""
    if not bench.master.state.hosts:
        bench.host_up()
    tasks = [map_task(LINE, (f"{index}.5", "007")) for index in range(len(ends))]
    arguments = inline([argument.encode() for _, argument in tasks])
    command = {} if {"argv", "function"} & spec.keys() else {"argv": (), "line": LINE, "columns": tasks[0][0].columns}
    job = bench.submit(**{"count": len(ends), "arguments": arguments, **command, **spec})
    for index, (outcome, values) in enumerate(ends):
        bench.assign(job, index)
        bench.finish(job, index, outcome=outcome, finished_at=time.time(), values=tuple(values.items()))
    return job


async def ranked(bench: Bench, query: str, field: str = "task") -> list[Any]:
    return [row[field] for row in (await bench.get(f"/v1/ranking?{query}"))["tasks"]]


async def test_failures_nan_and_gaps_come_last_and_archiving_changes_no_row(bench: Bench) -> None:
    sweep(bench, [("succeeded", {}), *good(None), ("failed", {"loss": 0.0}), *good(0.5)])
    sweep(bench, [("failed", {"loss": 9.0}), *good(0.25)])
    before = await bench.get("/v1/ranking?jobs=1,2&all=1&sort=loss")
    assert [row["task"] for row in before["tasks"]] == ["2.1", "1.3", "1.2", "2.0", "1.1", "1.0"]
    assert [row["caveat"] for row in before["tasks"]] == ["", "", "failed", "failed", "nan", "missing"]
    assert before["tasks"][1]["parameters"] == {"lr": "3.5", "state": "007"}
    await forget(bench, 1)
    after = await bench.get("/v1/ranking?jobs=1,2&all=1&sort=loss")
    assert after["tasks"] == [row | {"archived": row["job"] == 1} for row in before["tasks"]]
    assert await ranked(bench, "jobs=1-2,2&sort=-loss") == ["1.3", "2.1", "2.0", "1.2", "1.1"]
    assert (await bench.get("/v1/jobs/1/progress?sort=loss"))["tasks"][0] == after["tasks"][1]

    table = flat_table(msgspec.convert(after, RankedTasks).tasks)
    assert (table["lr"][0], table["parameter.state"][0], table["state"][0]) == (1.5, "007", "succeeded")
    assert math.isnan(table["loss"][-2])
    assert table["loss"][-1] is None


async def test_any_page_is_that_of_a_plain_sort(bench: Bench) -> None:
    rng, losses = random.Random(SEED), {}
    for tasks in (1_300, 1, 1_100, 40):
        some = [float(rng.randrange(-50, 50)) for _ in range(tasks)]
        job = sweep(bench, good(*some), arguments=None)
        losses |= {f"{job}.{index}": loss for index, loss in enumerate(some)}
    await forget(bench, 3)
    for sort, sign in (("loss", 1), ("-loss", -1), ("", 0)):
        expected = sorted(losses, key=lambda task, sign=sign: sign * losses[task])
        for offset in (0, 1_290, 2_390, 2_500, rng.randrange(2_400)):
            assert await ranked(bench, f"jobs=1-4&all=1&sort={sort}&offset={offset}") == expected[offset : offset + 50]


@pytest.mark.parametrize("with_all", [0, 1])
async def test_a_page_from_a_task_on_reads_only_about_its_own_tasks(bench: Bench, with_all: int) -> None:
    tasks: list[str] = []
    for count in (2_500, 1, 2_500):
        job = sweep(bench, [("succeeded", {"loss": -1.0 * index} if index % 7 else {}) for index in range(count)])
        tasks += [f"{job}.{index}" for index in range(count) if with_all or index % 7]
    await forget(bench, 1)
    for start in ("0.0", "1.999", "1.1000", "1.2490", "1.2500", "3.1234", "3.2499", "3.2500", "4.0"):
        page = await bench.get(f"/v1/ranking?jobs=1-3&all={with_all}&sort=loss&from={start}")
        following = [task for task in tasks if [*map(int, task.split("."))] >= [*map(int, start.split("."))]]
        assert [row["task"] for row in page["tasks"]] == following[:50]
        assert page["total"] <= 50 + BATCH
    await bench.get("/v1/ranking?jobs=1&from=1", 400)


async def test_the_ends_of_names_are_the_first_rows_of_their_rankings(bench: Bench) -> None:
    rng, names = random.Random(SEED), ("index", "loss", "a, b")
    for _ in range(3):
        values = [
            {name: rng.choice([None, 0.0, 1.0, 2.0]) for name in rng.sample(names[1:], size)} for size in (2, 1, 0)
        ]
        sweep(bench, [(rng.choice(["succeeded", "failed"]), each) for each in values])
    await forget(bench, 2)
    firsts = [await ranked(bench, f"jobs=1-3&all=1&limit=1&sort={sign}{name}") for name in names for sign in ("", "-")]
    assert await ranked(bench, f"jobs=1-3&all=1&ends={'%3D'.join(names)}") == [task for (task,) in firsts]
    await bench.get(f"/v1/ranking?jobs=1&ends={'a%3D' * 20}", 400)


async def test_jobs_are_sorted_by_their_best_task(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("depalma.master.jobarchive.matches._JOBS_AT_ONCE", 1)
    for ends in (good(0.2, 0.9), [("failed", {"loss": 0.0})], good(0.5, 0.1), [("succeeded", {})]):
        sweep(bench, ends)
    await forget(bench, 3, 4)
    for sort, best in (("loss", ["3.1", "1.0", "2.0"]), ("-loss", ["1.1", "3.0", "2.0"])):
        found = await bench.get(f"/v1/search/jobs?archive=1&sort={sort}")
        assert [row["task"] for row in found["best"]] == best
        assert [job["id"] for job in found["jobs"]] == [row["job"] for row in found["best"]]
    assert "(loss)" in (await bench.get("/v1/search/jobs?sort=los", 400))["detail"]


async def test_wrong_jobs_and_names_are_refused(bench: Bench) -> None:
    sweep(bench, good(1.0))
    for query in ("", "jobs=0", "jobs=2-1", "jobs=1,", "jobs=1-999999999999", "jobs=x", "jobs=1&sort=los"):
        await bench.get(f"/v1/ranking?{query}", 400)
    await bench.get("/v1/ranking?jobs=1,2", 404)


@pytest.mark.parametrize("settings", [Settings(others="list")])
@pytest.mark.parametrize("is_archived", [False, True])
async def test_only_readers_learn_values_and_their_names(bench: Bench, is_archived: bool) -> None:
    headers = {}
    for name, role in (("ann", "user"), ("vic", "viewer")):
        token = (await bench.post("/v1/users", {"name": name, "role": role}, 201))["token"]
        headers[name] = {"Authorization": f"Bearer {token}"}
    jobs = sweep(bench, good(0.5), user="ann"), sweep(bench, good(0.1), user="bob")
    if is_archived:
        await forget(bench, *jobs)
    own = (await bench.get("/v1/ranking?jobs=1", headers=headers["ann"]))["tasks"]
    assert own[0]["progress"]["values"] == {"loss": 0.5}
    assert (await bench.get("/v1/search/jobs?archive=1&sort=loss", headers=headers["ann"]))["best"] == own
    for each in headers.values():
        await bench.get("/v1/ranking?jobs=1,2", 403, headers=each)
    refusal = await bench.get("/v1/search/jobs?archive=1&sort=loss", 400, headers=headers["vic"])
    assert "(there is none)" in refusal["detail"]


async def test_a_job_waits_for_the_blob_of_its_arguments_and_keeps_a_short_text(bench: Bench) -> None:
    keywords = {"lr": 0.1, "token": "hf_abc", "weights": random.Random(SEED).randbytes(100_000)}
    data = items.pack([pickle.dumps((None, (), keywords))])
    payload = Payload(digest=hashlib.sha256(data).hexdigest(), size_bytes=len(data))
    job = sweep(bench, good(1.0), kind="function", function="m:f", argv=(), arguments=payload)
    assert await bench.master.archive.keep_on_majority([job]) == set()
    await bench.call("PUT", f"/v1/blobs/{payload.digest}", 201, data=data)
    await forget(bench, job)
    assert (await ranked(bench, "jobs=1", "argument"))[0].startswith("lr=0.1, token='(hidden)', weights=b")
    assert len(await bench.master.archive._file.read(lambda database: database.detail(job))) < 2_000


async def test_records_of_older_releases_are_ranked_and_those_can_read_ours(bench: Bench) -> None:
    job, archive = sweep(bench, good(0.5, 0.1)), bench.master.archive
    old = records.pack(at_once(records.take(bench.master.state.jobs[job])))
    await forget(bench, job)
    assert zlib.decompress(await archive._file.read(lambda database: database.detail(job))) == zlib.decompress(
        old.detail
    )
    await archive._file.write(lambda database: database.write([old]))
    found = await bench.get("/v1/ranking?jobs=1&sort=loss")
    assert [row["task"] for row in found["tasks"]] == ["1.1", "1.0"]
    assert "arguments were not kept" in found["notes"][0]


@pytest.mark.parametrize(
    "form",
    [
        "api_key='@@', n=1",
        "{'password': 'a, @@'}",
        "HF_TOKEN=@@ x",
        "--token @@",
        "db://ann:@@@h/",
        "secret='@@…",
        "--hf-token @@",
        "--db-password @@",
        "github_token='@@'",
    ],
)
def test_named_secrets_are_not_archived(form: str) -> None:
    harmless = "max_tokens=5, pad_token='x', http://h:80/a "
    shown = without_secrets(harmless + form.replace("@@", "hunter2"))
    assert shown.startswith(harmless)
    assert "hunter2" not in shown


@pytest.mark.parametrize(
    ("line", "headings", "row"),
    [
        ("t --token {} --lr 1", (), ("hunter2",)),
        ("API_KEY={1.} t --lr {2}", (), ("hunter2.x", "1")),
        ("t {1} {2}", ("password", "lr"), ("it's hunter2", "1")),
        ("t {1} --lr {2}", (), ("a token=hunter2", "1")),
    ],
)
async def test_secrets_of_a_map_are_hidden_and_its_other_values_stay(
    bench: Bench, line: str, headings: tuple[str, ...], row: tuple[str, ...]
) -> None:
    job, argument = map_task(line, row, headings)
    await forget(bench, sweep(bench, good(1.0), line=line, columns=job.columns, arguments=inline([argument.encode()])))
    (task,) = (await bench.get("/v1/ranking?jobs=1"))["tasks"]
    assert "hunter2" not in str(task)
    assert task["parameters"]["lr"] == "1"


async def test_a_ranking_tells_of_parameters_that_were_cut_off(bench: Bench) -> None:
    sweep(bench, good(1.0), arguments=inline([map_task(LINE, ("1" * 2_000, "x"))[1].encode()]))
    assert "task 1.0" in str((await bench.get("/v1/ranking?jobs=1"))["notes"])


async def test_curves_are_copied_once_when_their_host_is_back(bench: Bench) -> None:
    job, archive = sweep(bench, good(*[0.5] * 250)), bench.master.archive.curves
    answered: list[Any] = []
    is_away = True

    async def ask(host: str, refs: tuple[Any, ...], timeout_s: float) -> tuple[AttemptCurves, ...]:
        if is_away and answered:
            return ()
        answered.extend(refs)
        return tuple(AttemptCurves({"loss": [(1.0, float(task))]}) for _, task, _ in refs)

    collector = CurveCollector(archive, lambda: bench.master.state, CurveSource(lambda: True, ask))
    await collector.collect_new()
    assert 0 < len(answered) < 250
    is_away = False
    await collector.collect_new()
    assert answered == [(job, task, 1) for task in range(250)]
    assert (await bench.get("/v1/jobs/1/curves?tasks=249"))["tasks"][0]["curves"]["loss"][0][1] == 249


async def test_the_best_value_ranks_live_and_archived_tasks_and_is_unknown_for_those_of_earlier_releases(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    sweep(bench, good(0.0))
    job = bench.submit(count=4)
    for index, (last, extremes) in enumerate([(0.2, (0.2, 0.9)), (0.5, (0.1, 0.7)), (None, (0.15, 8.0)), (None, None)]):
        bench.assign(job, index)
        bench.finish(job, index, values=packed_values({"loss": last}, {"loss": extremes} if extremes else {}))
    for _ in ("live", "archived"):
        query = "jobs=1,2&sort=min:loss"
        assert await ranked(bench, query) == ["2.1", "2.2", "2.0", "2.3", "1.0"]
        assert await ranked(bench, query, "caveat") == ["", "", "", "nan", "missing"]
        assert (await ranked(bench, query, "progress"))[0]["values"] == {"loss": 0.5, "min:loss": 0.1}
        assert await ranked(bench, "jobs=1,2&ends=min:loss") == ["2.1", "2.0"]
        assert await ranked(bench, "jobs=2&sort=-max:loss") == ["2.2", "2.0", "2.1", "2.3"]
        if job in bench.master.state.jobs:
            await forget(bench, job)
    monkeypatch.setattr(ranking, "_MOST_VALUES", 4)
    rows = await ranked(bench, "jobs=2&from=2.0&sort=max:loss", "progress")
    assert [row["values"]["max:loss"] for row in rows] == [0.9, 0.7], "a page of many values ends early"
