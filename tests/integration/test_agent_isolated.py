"""Functions in a process of their own, forked from a warm worker."""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Callable
from typing import Any

import cloudpickle
import pytest

from depalma.model import JobSpec, Payload, Report
from depalma.model.protocols.agents import Assignment
from tests.support.fake_leader import AgentProcess, FakeLeader

# What these functions refer to must travel with them: no worker can import this file.
cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    return {"output_limit_bytes": 100_000}


def function(target: Callable[..., Any] | str, **fields: Any) -> JobSpec:
    fields["client"] = "tests"
    if isinstance(target, str):
        return JobSpec(kind="function", function=target, grace_s=0.2, **fields)
    data = cloudpickle.dumps(target, 5)
    return JobSpec(kind="function", function_pickle=Payload(inline=data, size_bytes=len(data)), grace_s=0.2, **fields)


def call(*args: Any, **kwargs: Any) -> bytes:
    data: bytes = cloudpickle.dumps((None, args, kwargs), 5)
    return data


def value(report: Report) -> Any:
    assert report.result is not None
    return pickle.loads(report.result.inline)


def exits() -> None:
    os._exit(3)


def crashes() -> None:
    import ctypes

    ctypes.string_at(0)


def kills_itself() -> None:
    os.kill(os.getpid(), 9)


def gets_a_signal_without_a_name() -> None:
    os.kill(os.getpid(), 40)


def recurses() -> None:
    recurses()


def leaves() -> None:
    sys.exit("so long")


def cannot_be_pickled() -> Any:
    return (x for x in ())


@pytest.mark.parametrize("agent_settings", [{"slots": 1}], ids=["one slot"])
@pytest.mark.parametrize(
    ("target", "words", "exit_code", "number"),
    [
        (exits, "the task's process died: exit code 3", 3, None),
        (crashes, "the task's process died: signal 11 (SIGSEGV)", None, 11),
        (kills_itself, "the task's process died: signal 9 (SIGKILL)", None, 9),
        (gets_a_signal_without_a_name, "the task's process died: signal 40", None, 40),
        (recurses, "RecursionError", None, None),
        (leaves, "SystemExit: so long", None, None),
        (cannot_be_pickled, "the result, of type generator, cannot be pickled", None, None),
    ],
)
async def test_a_bad_function_in_its_own_process_costs_not_even_the_worker(
    leader: FakeLeader,
    agent: AgentProcess,
    target: Callable[[], Any],
    words: str,
    exit_code: int | None,
    number: int | None,
) -> None:
    leader.job(1, function(os.getppid, isolate=True))
    leader.job(2, function(target, isolate=True))
    good = [Assignment(1, index, 1, 1) for index in range(20)]
    bad = [Assignment(2, index, 1, 1) for index in range(3)]

    await leader.assign(*good[:10], *bad, *good[10:])
    reports = [await leader.report((1, index, 1)) for index in range(20)]

    assert len({value(report) for report in reports}) == 1  # Their parent is the worker.
    for index in range(3):
        report = await leader.report((2, index, 1))
        assert report.outcome == "failed"
        assert words in report.error
        assert (report.exit_code, report.signal) == (exit_code, number)


async def test_one_task_is_one_process_when_asked(leader: FakeLeader, agent: AgentProcess) -> None:
    """Nothing of one is seen by the next."""

    def pollutes(x: int) -> tuple[int, list[str], str]:
        seen = [name for name in vars(sys) if name.startswith("left_by_")]
        setattr(sys, f"left_by_{x}", True)
        os.environ["LEFT"] = str(x)
        sys.stdout.write(f"number {x}")
        return os.getpid(), seen, os.environ["DEPALMA_TASK_INDEX"]

    leader.job(1, function(pollutes, isolate=True))
    await leader.assign(*[Assignment(1, index, 1, 1, call(index)) for index in range(8)])
    values = [value(await leader.report((1, index, 1))) for index in range(8)]

    assert len({pid for pid, _, _ in values}) == 8
    assert [(seen, index) for _, seen, index in values] == [([], str(index)) for index in range(8)]
    assert (await leader.ask_output((1, 5, 1))).data == b"number 5"


@pytest.mark.long
async def test_what_a_task_leaves_running_is_killed_and_fails_it(leader: FakeLeader, agent: AgentProcess) -> None:
    def leaves_programs() -> None:
        import subprocess

        subprocess.Popen(["setsid", "sleep", "1103"], env={"PATH": os.environ["PATH"]})
        if not os.fork():
            os.setsid()
            if not os.fork():
                os.execvp("sleep", ["sleep", "1103"])
            os._exit(0)

    report = await leader.run(function(leaves_programs, isolate=True))

    assert report.outcome == "failed"
    assert "were killed" in report.error
    assert "sleep 1103" not in agent.below()
