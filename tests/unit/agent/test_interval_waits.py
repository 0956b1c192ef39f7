"""When `--checkpoint-every` must leave a command's files to the report of its exit."""

import asyncio
import os
import subprocess
from types import SimpleNamespace

import pytest

from depalma.agent.checkpoints.script_crashes import ScriptCrashes
from depalma.agent.sampler import AttemptPids

REF = (1, 0, 1)


def must_await_exit(listed):
    async def processes():
        return listed

    crashes = ScriptCrashes(None, None, SimpleNamespace(processes=processes))
    attempt = SimpleNamespace(ref=REF, job=SimpleNamespace(is_function=False))
    return asyncio.run(crashes.must_await_exit(attempt))


@pytest.mark.parametrize("is_listed", [True, False])
def test_a_command_that_is_reaped_but_not_yet_reported_is_awaited(is_listed):
    """The monitor reports an exit only when it has ended the command's other processes."""
    with subprocess.Popen(["false"]) as command:
        command.wait()
    pids = [command.pid, os.getpid()]
    assert must_await_exit({REF: AttemptPids(pids, pids)} if is_listed else {})
