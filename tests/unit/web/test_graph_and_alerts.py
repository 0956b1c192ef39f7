"""The routes behind the graph of jobs and the warnings above every view."""

from __future__ import annotations

import time

import pytest
from msgspec import convert

from depalma.master.api.views.alerts import of_masters
from depalma.master.api.views.graph import MAX_JOBS
from depalma.master.state.commands import ForgetJobs
from depalma.model import Dependency, MasterView
from depalma.model.submission.sources import Source, SourceGroup
from tests.unit.api.conftest import Bench


async def test_a_graph_has_siblings_and_archived_jobs_but_no_strangers(bench: Bench) -> None:
    bench.host_up()
    root = bench.submit()
    bench.submit()
    left, right = (bench.submit(after=(Dependency(root, when),)) for when in ("ok", "any"))
    bench.assign(root, 0)
    bench.finish(root, 0)
    bench.master.apply(ForgetJobs((root,), time.time()))
    await bench.get("/v1/jobs?all=1")  # This waits until the archive is written.

    graph = await bench.get(f"/v1/jobs/{left}/graph")

    assert [(job["id"], job["archived"]) for job in graph["jobs"]] == [(root, True), (left, False), (right, False)]
    assert [tuple(edge.values()) for edge in graph["edges"]] == [(root, left, "ok"), (root, right, "any")]


async def test_a_future_that_is_an_argument_is_an_edge(bench: Bench) -> None:
    call = {"kind": "function", "function": "math:sqrt", "argv": ()}
    first = bench.submit(**call)
    second = bench.submit(**call, sources=(SourceGroup(0, 1, (Source(0, first, 0),)),))

    assert (await bench.get(f"/v1/jobs/{first}/graph"))["edges"] == [{"source": first, "target": second, "when": "ok"}]


async def test_a_long_chain_is_cut_to_the_nearest_jobs(bench: Bench) -> None:
    job = bench.submit()
    for _ in range(3 * MAX_JOBS):
        job = bench.submit(after=(Dependency(job),))

    graph = await bench.get("/v1/jobs/150/graph")

    assert [job["id"] for job in graph["jobs"]] == list(range(100, 200))
    assert (len(graph["edges"]), graph["more"]) == (MAX_JOBS - 1, True)


@pytest.mark.parametrize(
    ("silent", "critical", "text"),
    [
        (1, False, "Master m0 cannot be reached. The cluster can lose 1 more."),
        (2, True, "Masters m0 and m1 cannot be reached. If one more fails, the cluster stops."),
        (4, True, "Masters m0, m1, m2 and 1 more cannot be reached. Nothing can change until a majority is back."),
    ],
)
async def test_an_alert_says_what_silent_masters_mean(bench: Bench, silent: int, critical: bool, text: str) -> None:
    real = (await bench.get("/v1/masters"))["masters"][0]
    roles = ["unreachable"] * silent + ["follower"] * (5 - silent)
    masters = [convert(real | {"id": f"m{number}", "role": role}, MasterView) for number, role in enumerate(roles)]

    assert [(alert.critical, alert.text) for alert in of_masters(masters)] == [(critical, text)]
