"""A real agent gives stdout and stderr of commands and functions as one stream, in the order of writing."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from typing import Any

import pytest

from depalma.model import JobSpec
from depalma.model.protocols.agents import Assignment
from tests.support.fake_leader import AgentProcess, FakeLeader
from tests.support.source_tasks import Slot

pytestmark = pytest.mark.asyncio(loop_scope="module")

# Writes the digits to the given descriptors, each when the test has seen the one before.
PROGRAM = """
import os, time
for step, descriptor in enumerate({descriptors}):
    os.write(descriptor, b"%d" % step)
    while not os.path.exists("{seen}%d" % step):
        time.sleep(0.005)
{ending}
"""


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    return {"slots": 1}


@pytest.fixture(scope="module")
def slot(pair: tuple[FakeLeader, AgentProcess]) -> Slot:
    return Slot(*pair)


async def output_longer_than(slot: Slot, size_bytes: int) -> bytes:
    async with asyncio.timeout(90):
        while True:
            output = await slot.output(stream="both")
            if len(output) > size_bytes:
                return output
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("kind", ["command", "function", "function whose worker dies"])
@pytest.mark.parametrize("descriptors", [(1, 1, 2, 1, 2), (2, 1, 2, 2, 1)])
async def test_the_order_is_the_same_while_a_task_runs_and_afterwards(
    slot: Slot, tmp_path: Path, kind: str, descriptors: tuple[int, ...]
) -> None:
    ending = "os._exit(3)" if kind.endswith("dies") else ""
    program = PROGRAM.format(descriptors=descriptors, seen=tmp_path / "seen", ending=ending)
    if kind == "command":
        slot.leader.job(slot.new_job(), JobSpec(kind="command", argv=(sys.executable, "-c", program)))
        await slot.leader.assign(Assignment(slot.job, 0, 1, 1, None))
    else:
        await slot.start(program)

    for step in range(5):
        assert await output_longer_than(slot, step) == b"01234"[: step + 1]
        (tmp_path / f"seen{step}").touch()
    await slot.report()

    assert await slot.output(stream="both") == b"01234"
