"""A submitted graph is one thing to commands and clients, and names skip the jobs that tasks have submitted."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from depalma import Rejected
from depalma.client.connecting.login import login_name
from depalma.master.leader.reuse.differences import Explainer
from depalma.master.state.commands import ForgetJobs
from depalma.master.state.task_states import SUCCEEDED
from depalma.model.attempts.in_task import AGENT_SOCKET
from depalma.model.jobs import GraphStep, Parent
from tests.unit.api import test_option_paths
from tests.unit.api.test_option_paths import Lab

lab = test_option_paths.lab

#: The first step waits for later ones, and the last runs only if `data` fails.
GRAPH = """
jobs:
  plot:   {command: plot, after: check}
  data:   {command: data}
  train:  {command: train, array: 2, after: data}
  check:  {command: check, array: 2, after-each: train}
  rescue: {command: rescue, after: "data:fail"}
"""
PLOT, DATA, TRAIN, CHECK, RESCUE = range(2, 7)


async def ctl(lab: Lab, line: str, code: int = 0) -> str:
    return await asyncio.to_thread(lab.ctl, *line.split(), code=code)


async def ids(lab: Lab, name: str) -> list[int]:
    return list(map(int, (await ctl(lab, f"show {name} -o name -q")).split()))


async def archive(bench: Any, *jobs: int) -> None:
    await bench.master.archive.keep(list(jobs))
    bench.master.apply(ForgetJobs(jobs, time.time()))


def end(bench: Any, job: int, task: int, **report: Any) -> None:
    bench.assign(job, task)
    bench.finish(job, task, **report)


@pytest.fixture
async def failed(bench: Any, lab: Lab) -> Any:
    """The jobs of the state, after one task of `train` has failed."""
    Path("fig.yaml").write_text(GRAPH)
    assert (await ctl(lab, "submit -q -f fig.yaml --tag t")).split() == ["2", "3", "4", "5", "6"]
    bench.host_up()
    end(bench, DATA, 0)
    end(bench, TRAIN, 0)
    end(bench, CHECK, 0)
    end(bench, TRAIN, 1, outcome="failed", exit_code=7)
    return bench.master.state.jobs


async def test_show_why_and_wait_name_the_step_that_failed(failed: Any, lab: Lab) -> None:
    table = [line.split()[:7] for line in (await ctl(lab, "show fig")).splitlines()]
    assert ["4", "train", "failed", "2", "1", "0", "1"] in table
    assert "graph:fig, step plot; see: depalmactl show graph:2" in await ctl(lab, "show plot")
    for name in ("fig", "plot", "check", "graph:last"):
        said = await ctl(lab, f"why {name}")
        assert "step train (job 4) failed" in said.splitlines()[0]
        assert "4.1" in said
    assert [job["id"] for job in json.loads(await ctl(lab, "why plot -o json"))["causes"]] == [TRAIN]
    assert "depalmactl retry graph:2" in (await ctl(lab, "wait fig", code=7)).splitlines()[-1]
    assert "its steps are plot (2), data (3), train (4)" in await ctl(lab, "events fig", code=5)


@pytest.mark.parametrize("name", ["fig", "plot", "check", "plot check"])
async def test_retry_goes_to_the_step_that_failed(failed: Any, lab: Lab, name: str) -> None:
    assert "job 4 retried, with the dependent jobs 2, 5" in await ctl(lab, f"retry {name} --memory 1G")
    assert [job for job in range(2, 7) if not failed[job].is_final] == [PLOT, TRAIN, CHECK]
    assert [job.id for job in failed.values() if job.spec.memory_bytes] == [TRAIN]
    assert "no step has failed" in await ctl(lab, "retry fig", code=5)


async def test_the_jobs_that_a_failure_has_cancelled_offer_a_retry(failed: Any, lab: Lab, bench: Any) -> None:
    jobs = (await bench.get("/v1/search/jobs?graph=2"))["jobs"]
    assert sorted(job["id"] for job in jobs if "retry" in job["actions"]) == [PLOT, TRAIN, CHECK]
    assert "at once" not in await ctl(lab, "set fig --readers all")


async def test_a_graph_has_the_name_of_a_step_only_by_its_file(lab: Lab) -> None:
    steps = "jobs: {fit: {command: x}, eval: {command: x}}"
    Path("fit.yaml").write_text(steps)
    Path("named.yaml").write_text(f"name: eval\n{steps}")
    for words in ("fit.yaml --name fit", "named.yaml"):
        assert "the name of both the graph and a step" in await ctl(lab, f"submit -f {words}", code=2)
    with pytest.raises(ValueError, match="both the graph and a step"):
        lab.client.graph("fit").load("fit.yaml")
    assert lab.client.graph().load("fit.yaml") == ["fit", "eval"]

    assert "show graph:fit" in await ctl(lab, "submit -f fit.yaml")
    for line in ("hold fit", "submit --after fit -- x", "cancel -y fit"):
        assert (await ctl(lab, line)).count("graph:fit means all") == 1
    assert not lab.master.state.jobs[3].is_final
    assert "means all" not in await ctl(lab, "hold eval") + await ctl(lab, "cancel -y graph:fit")


async def test_a_step_is_compared_with_that_of_the_same_graph_first(lab: Lab, bench: Any) -> None:
    def submit(graph: str, command: str) -> int:
        return bench.submit(name="a", reuse=True, argv=(command,), graph=GraphStep(name=graph, step="a"))

    jobs = [lab.master.state.jobs[submit(graph, "x")] for graph in ("own", *["other"] * 6, "own")]
    for job in jobs[:-1]:
        job.tally[SUCCEEDED] = 1
    explainer = Explainer(lab.master.comparer, lab.master.state.jobs, reversed(jobs), jobs[-1])
    assert [one.job for one in explainer._earlier[:2]] == [jobs[0], jobs[-2]]


async def test_a_graph_with_archived_steps(failed: Any, lab: Lab, bench: Any) -> None:
    await archive(bench, RESCUE)
    assert await asyncio.to_thread(lab.client.retry, "fig") == [TRAIN, CHECK, PLOT]
    assert "cannot be changed: 6" in await ctl(lab, "set fig --priority -1")
    await ctl(lab, "cancel -y fig")
    await ctl(lab, "retry fig")
    assert not any(failed[job].is_final for job in (PLOT, TRAIN, CHECK))
    assert await asyncio.to_thread(lab.client.cancel, "fig")
    await ctl(lab, "set data --keep")
    assert "spared job 3" in await ctl(lab, "rm -y fig")
    assert [job.id for job in failed.values() if job.removed] == [PLOT, TRAIN, CHECK]
    assert ["removed" in line for line in (await ctl(lab, "show fig")).splitlines()[1:4]] == [True, False, True]
    await ctl(lab, "set data --no-keep")
    await archive(bench, PLOT, DATA, TRAIN, CHECK)
    assert await ids(lab, "fig") == await ids(lab, "graph:4") == [2, 3, 4, 5, 6]
    assert len((await bench.get("/v1/search/jobs?graph=2&archive=1"))["jobs"]) == 5
    assert [job["tags"] for job in (await bench.get("/v1/jobs?graph=fig&all=1"))["jobs"]] == [["t"]] * 5


async def test_a_name_means_the_newest_job_or_graph(lab: Lab) -> None:
    Path("g.yaml").write_text("parameters: {v: 1}\njobs: {a: {command: 'x {v}'}, b: {command: x}}")
    await ctl(lab, "submit -f g.yaml")
    await ctl(lab, "submit -f g.yaml --param v=007")
    assert await ids(lab, "g") == [4, 5]
    assert "parameters: v=007" in await ctl(lab, "show g")
    await ctl(lab, "submit --name g --after g -- x")
    assert [one.job for one in lab.newest().after] == [4, 5]
    await ctl(lab, "submit -f g.yaml --user other")
    await ctl(lab, f"submit -f {Path('g.yaml').copy('b.yaml')}")
    assert [await ids(lab, name) for name in ("g", "graph:g", "graph:8", "b", "graph:b")] == [
        [6], [4, 5], [7, 8], [10], [9, 10],
    ]  # fmt: skip
    await ctl(lab, "submit --like b")
    assert "job 11 is in no graph" in await ctl(lab, "show graph:last", code=3)
    assert "array cannot be a default" in await ctl(lab, "submit -f g.yaml --array 0-1", code=2)
    assert "--param needs --file" in await ctl(lab, "submit --param v=1 -- x", code=2)

    def from_python() -> None:
        graph = lab.client.graph()
        assert graph.load("g.yaml", {"v": 0.5}, retries=2) == ["a", "b"]
        graph.command("c", ["x"], after="b")
        handles = {step: job.id for step, job in graph.submit().items()}
        assert {step: job.id for step, job in lab.client.steps("g").items()} == handles
        first = lab.master.state.jobs[handles["a"]].spec
        assert (first.line, first.retries) == ("x '0.5'", 2)
        with pytest.raises(Rejected, match="g is a graph"):
            lab.client.job("g")

    await asyncio.to_thread(from_python)


async def test_what_a_task_submits_is_first_only_in_that_task(
    lab: Lab, bench: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    user = login_name()
    mine = bench.submit(name="fit", user=user)
    first, second = (bench.submit(name="fit", user=user, parent=Parent(mine, task, 1, 1)) for task in (0, 1))
    trial = bench.submit(name="trial", user=user, parent=Parent(mine, 1, 1, 1))
    assert [await ids(lab, name) for name in ("last", "fit", "trial")] == [[mine], [mine], [trial]]
    assert [(await bench.get(f"/v1/jobs/{name}"))["id"] for name in ("last", "fit", "trial")] == [mine, mine, trial]

    async def seen_by(task: int, name: str) -> int:
        with monkeypatch.context() as patch:
            patch.setenv(AGENT_SOCKET, "none")
            patch.setenv("DEPALMA_JOB_ID", str(mine))
            patch.setenv("DEPALMA_TASK_INDEX", str(task))
            return (await asyncio.to_thread(lab.client.job, name)).id

    assert [await seen_by(task, "last") for task in (0, 1, 2)] == [first, trial, mine]
    await ctl(lab, f"cancel -y {mine}-{trial}")
    await archive(bench, mine, first, second, trial)
    assert [await seen_by(task, "fit") for task in (0, 1, 2)] == [first, second, mine]
    assert await ids(lab, "trial") == [trial]
