"""When `--checkpoint-every` must wait, and when it says so."""

import asyncio
import os
import subprocess
from types import SimpleNamespace

import pytest

from depalma.agent.checkpoints import committer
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


class ScriptedLooks(committer.Committer):
    """Each look at the directory takes the quiet time, and finds it unchanged (`.`) or in mid-save (`s`)."""

    def __init__(self, looks):
        self.looks, self.now_s, self.problems = list(looks), 0.0, []

    def _runs(self, attempt):
        return bool(self.looks)

    def _warn(self, attempt, problem, topic=""):
        self.problems.append(problem)

    async def _watch_other_rank(self, attempt):
        pass

    async def report_late_failure(self, ref):
        pass

    async def sleep(self, seconds):
        self.now_s += seconds

    async def _commit_if_quiet(self, attempt, quiet_s):
        await self.sleep(quiet_s)
        if self.looks.pop(0) == "s":
            raise committer.NotReady("a file is open")
        return False


@pytest.mark.parametrize(("saving_looks", "is_late"), [(3, False), (6, True)])
def test_a_commit_is_late_only_if_a_save_outlasts_the_interval(monkeypatch, saving_looks, is_late):
    looks = ScriptedLooks("." * 20 + "s" * saving_looks + ".")
    monkeypatch.setattr(committer, "time", SimpleNamespace(monotonic=lambda: looks.now_s))
    monkeypatch.setattr(committer, "asyncio", SimpleNamespace(sleep=looks.sleep))
    job = SimpleNamespace(spec=SimpleNamespace(checkpoint_every_s=8))
    asyncio.run(looks.started(SimpleNamespace(ref=REF, executor=1, keeps_checkpoints=True, job=job)))
    assert looks.problems == ["a file is open"] * is_late
