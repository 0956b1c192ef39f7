"""Tasks that submit tasks and wait for them, on a cluster with a single slot."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import cloudpickle
import pytest

from depalma import AsyncClient, Client, ConfigError, LocalCluster
from tests.system.calm import CALM, START_S

cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    made = start_cluster(masters=3, agents=1, slots=1, settings={**CALM, "api_tls": "on"}, start_s=START_S)
    yield made
    assert made.stop() == []


async def awaits() -> Any:
    async with AsyncClient() as client:
        return await (await client.submit(abs, -7))


def waits(how: str) -> Any:
    if how == "asyncio":
        return asyncio.run(awaits())
    if how == "unclosed":
        return Client().submit(abs, -7).result()
    with Client() as client, client.executor() as executor:
        future = executor.submit(abs, -7)
        if how == "as_completed":
            next(concurrent.futures.as_completed([future]))
        elif how == "wait":
            concurrent.futures.wait([future])
        while not future.done():
            time.sleep(0.01)
        return future.result()


def descends(depth: int, flag: Path) -> int:
    if not depth:
        flag.touch()
        while flag.exists():
            time.sleep(0.01)
        return 0
    with Client() as client:
        below: int = client.submit(descends, depth - 1, flag).result()
        return below + client.submit(abs, -1).result()


@pytest.mark.parametrize("isolate", [False, True])
def test_a_task_gives_up_its_slot_however_it_waits(client: Client, isolate: bool) -> None:
    ways = ["unclosed", "as_completed", "wait", "polling", "asyncio"]
    assert list(client.map(waits, ways, isolate=isolate).results()) == [7] * len(ways)


def test_what_a_task_does_not_wait_for_runs_as_its_user(client: Client) -> None:
    def submits(_: int) -> None:
        Client().executor(name="left").submit(abs, -1)

    client.map(submits, [0], user="ann").wait(60)

    (left,) = client.jobs(name="left")
    assert (left.user, list(client.job(left.id).results())) == ("ann", [1])


def test_a_task_of_a_user_submits_as_that_user(cluster: LocalCluster, client: Client) -> None:
    token = client.post("/v1/users", {"name": "bea"})["token"]
    with Client(cluster.masters, token=token, ca=cluster.ca) as own:
        who, value = own.submit(lambda: (Client().get("/v1/whoami"), Client().submit(abs, -7).result())).result(60)
    assert (who["name"], who["role"], who["kind"], value) == ("bea", "user", "task", 7)


def test_a_command_may_submit_too(client: Client) -> None:
    job = client.command([sys.executable, "-m", "depalma.ctl", "run", "--", "echo", "below"])
    assert (job.wait(60).state, job.logs(0)) == ("succeeded", "below\n")


def test_a_task_may_name_the_cluster_itself(cluster: LocalCluster, client: Client) -> None:
    given = {"DEPALMA_MASTERS": cluster.masters[0], "DEPALMA_TOKEN_FILE": cluster.token_file, "DEPALMA_CA": cluster.ca}
    job = client.map(lambda how: (Client().chosen_by, waits(how)), ["wait"], env=given)
    assert list(job.results()) == [("DEPALMA_MASTERS", 7)]


def test_a_process_outside_gets_nothing_from_the_agent(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DEPALMA_AGENT_SOCKET", client.submit(os.getenv, "DEPALMA_AGENT_SOCKET").result(60) or "")
    with pytest.raises(ConfigError, match="no agent knows this process"):
        Client()


def test_the_program_of_the_docs(cluster: LocalCluster, environment: dict[str, str], tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs/python/workers.md").read_text()
    (tmp_path / "page.py").write_text("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)))
    environment["DEPALMA_CA"] = str(cluster.ca)
    printed = subprocess.check_output([sys.executable, "page.py"], cwd=tmp_path, env=environment, text=True, timeout=90)
    assert printed.splitlines() == re.findall(r"print\(.*  # (.*)", page)


def test_deep_nesting_under_a_quota_outlasts_the_leader(
    cluster: LocalCluster, client: Client, wait_until: Callable[..., Any], tmp_path: Path
) -> None:
    client.set_quota("user", "*", {"slots": 1})
    flag = tmp_path / "at the bottom"
    future = client.submit(descends, 4, flag)
    wait_until(lambda: flag.exists() or future.done())
    leader = cluster.leader()
    cluster.kill(leader)
    flag.unlink(missing_ok=True)

    assert future.result(90) == 4
    cluster.restart(leader)
    client.set_quota("user", "*", None)
