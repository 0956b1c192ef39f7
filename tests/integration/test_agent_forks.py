"""Workers that come from a fork server."""

from __future__ import annotations

import os
import pickle
import sys
import time
from collections.abc import Callable
from typing import Any

import cloudpickle
import psutil
import pytest

from depalma.model import JobSpec, Payload, Report
from depalma.model.protocols.agents import Assignment
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until

cloudpickle.register_pickle_by_value(sys.modules[__name__])


def function(target: Callable[..., Any], **fields: Any) -> JobSpec:
    data = cloudpickle.dumps(target, 5)
    return JobSpec(kind="function", function_pickle=Payload(inline=data, size_bytes=len(data)), grace_s=0.2, **fields)


def value(report: Report) -> Any:
    assert report.result is not None, report
    return pickle.loads(report.result.inline)


def is_forked(then: str = "") -> bool:
    if then == "crash":
        os._exit(1)
    return any(word.endswith("forkserver.py") for word in sys.orig_argv)


def forkserver(agent: AgentProcess) -> psutil.Process | None:
    for process in psutil.Process(agent.pid).children(recursive=True):
        try:
            if any(word.endswith("agent/workers/forkserver.py") for word in process.cmdline()) and _is_first(process):
                return process
        except psutil.Error:
            continue
    return None


def _is_first(process: psutil.Process) -> bool:
    """Workers that were forked from it have its command line, and are older siblings' children no more."""
    others = [other for other in process.parent().children() if other.cmdline() == process.cmdline()]
    return min(others, key=lambda other: (other.create_time(), other.pid)) == process


async def run(leader: FakeLeader, index: int, then: str = "") -> Report:
    await leader.assign(Assignment(1, index, 1, 1, cloudpickle.dumps((None, (then,), {}), 5)))
    return await leader.report((1, index, 1))


async def ready(leader: FakeLeader) -> None:
    """Waits until workers come from the fork server."""
    leader.job(1, function(is_forked))
    for index in range(60):
        if value(await run(leader, index)):
            return
        await run(leader, 1000 + index, "crash")
    raise AssertionError("no worker was ever forked")


async def test_forked_workers_are_supervised_as_all_are(leader: FakeLeader, agent: AgentProcess) -> None:
    """A time limit and a crash end them; what they print is theirs; nothing is left of them."""
    await ready(leader)

    def talks(x: int) -> int:
        sys.stdout.write(f"number {x}")
        os.system("(setsid sleep 1105 &)")
        return os.getpid()

    def sleeps() -> None:
        time.sleep(60)

    leader.job(2, function(talks))
    leader.job(3, function(sleeps, timeout_s=0.3))
    await run(leader, 500, "crash")
    await run(leader, 501, "crash")
    await leader.assign(Assignment(2, 0, 1, 1, cloudpickle.dumps((None, (5,), {}), 5)), Assignment(3, 0, 1, 1))
    pid = value(await leader.report((2, 0, 1)))

    assert (await leader.ask_output((2, 0, 1))).data == b"number 5"
    assert (await leader.report((3, 0, 1))).outcome == "timed_out"
    os.kill(pid, 9)
    await wait_until(lambda: not psutil.pid_exists(pid), "end of the worker")
    await wait_until(lambda: "sleep 1105" not in agent.below(), "end of what it left behind")
    assert (await run(leader, 502)).outcome == "succeeded"


async def test_random_numbers_of_forked_workers_differ(leader: FakeLeader, agent: AgentProcess) -> None:
    def draws(then: str) -> float:
        import random

        number = random.random()
        if then == "crash":
            sys.stdout.write(repr(number))
            sys.stdout.flush()
            os._exit(1)
        return number

    leader.job(1, function(draws))
    seen = set()
    for index in range(8):
        await run(leader, index, "crash")
        seen.add((await leader.ask_output((1, index, 1))).data)
    assert len(seen) == 8


@pytest.mark.long
async def test_a_fork_server_that_dies_or_hangs_is_done_without(leader: FakeLeader, agent: AgentProcess) -> None:
    await ready(leader)
    server = await wait_until(lambda: forkserver(agent), "the fork server")
    server.suspend()
    await leader.assign(Assignment(1, 2000, 1, 1, cloudpickle.dumps((None, ("crash",), {}), 5)))
    await leader.report((1, 2000, 1), for_s=60.0)

    # Both slots' workers are needed: at least one of these waits for a new one.
    tasks = [Assignment(1, 2001 + n, 1, 1, cloudpickle.dumps((None, ("crash",), {}), 5)) for n in range(2)]
    await leader.assign(*tasks)
    for task in tasks:
        assert (await leader.report((1, task.task, 1), for_s=60.0)).error == "worker process died: exit code 1"
    await wait_until(lambda: not server.is_running(), "end of what hung")

    await run(leader, 2009, "crash")
    second = await wait_until(lambda: forkserver(agent), "another one")
    second.kill()
    for index in range(2010, 2014):
        await run(leader, 100 + index, "crash")
        assert (await run(leader, index)).outcome == "succeeded"
