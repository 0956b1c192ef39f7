"""Real monitors, of the agent and in sandboxes, behave like one."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from depalma.agent.directory.agent_directory import lock_directory
from depalma.agent.images.directory import ImageDirectory
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.messages import ProcessExit, SpawnRequest, decode_to_monitor, encode
from depalma.agent.sandboxes import monitor_router
from depalma.agent.sandboxes.layout import Sandboxes
from depalma.agent.sandboxes.monitor_router import MonitorRouter
from depalma.agent.sandboxes.task_directories import TaskDirectories
from depalma.common import config
from tests.support.fake_leader import wait_until


class Agent:
    def __init__(self, root: Path) -> None:
        self.heard: list[Any] = []
        self.directories = TaskDirectories(root)
        sandboxes = Sandboxes(
            root,
            config.parse("masters: [{id: m1, host: m1, dir: /nowhere}]"),
            root / "cluster.yaml",
            ImageDirectory(root),
        )
        self.router = MonitorRouter(sandboxes, lambda heard: self.heard.extend(map(encode, heard)), lambda: None)

    def say(self, *message: Any) -> None:
        self.router.send(decode_to_monitor(message))
        self.router.flush()

    def spawn(self, key: int, user: str, *argv: str) -> None:
        self.directories.prepare(user)
        self.say("spawn", *SpawnRequest(key, list(map(os.fsencode, argv)), 0, {}, "", ("", ""), 0, user=user))

    async def answer(self, *question: Any, name: str) -> Any:
        since = len(self.heard)
        self.say(*question)
        return (await wait_until(lambda: [one for one in self.heard[since:] if one[0] == name], name))[0][-1]

    async def end(self, key: int) -> ProcessExit:
        def ends() -> list[Any]:
            return [end for one in self.heard if one[0] == "exits" for end in one[1] if end[0] == key]

        return ProcessExit(*(await wait_until(ends, f"end of {key}"))[0])

    async def process(self, key: int) -> psutil.Process:
        return psutil.Process(dict(await self.answer("trees", 1, name="trees"))[key][0])


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Agent]:
    made, lock = Agent(tmp_path), lock_directory(tmp_path, 0)
    made.router.start(tmp_path, lock, 1000)
    made.router.renew(boottime() + 600)
    yield made
    made.router.end()
    assert await asyncio.to_thread(made.router.wait, 30)
    os.close(lock)
    made.directories.sweep([], made.router.has_sandbox)


async def test_a_new_sandbox_obeys_the_owner_and_a_recall_takes_back_everybodys_commands(agent: Agent) -> None:
    agent.say("suspend", None, "owner")
    agent.say("lower", True)
    for key, user in enumerate(("ann", "ann", "", "bob"), 1):
        agent.spawn(key, user, "true")
    assert await agent.answer("recall", 7, 0, name="recalled") == [1, 2, 3, 4]

    agent.say("resume", None, "owner")
    agent.spawn(5, "bob", "sleep", "3006")
    task = await agent.process(5)
    agent.say("suspend", None, "owner")
    await wait_until(lambda: (task.status(), task.nice()) == (psutil.STATUS_STOPPED, 19), "suspension")
    assert task.parent().nice() == os.nice(0)


async def test_silent_and_idle_sandboxes_are_ended(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    agent.spawn(1, "ann", "sleep", "3007")
    agent.spawn(2, "", "true")
    task = await agent.process(1)
    task.parent().suspend()
    agent.say("ping", 9)
    for _ in range(monitor_router._SILENT_PINGS):
        agent.say("ping", 0)
    assert "monitor of ann's tasks" in (await agent.end(1)).error
    assert not task.is_running()
    assert (await agent.end(2)).status == 0
    assert ("pong", 9) in agent.heard

    monkeypatch.setattr(monitor_router, "_IDLE_PINGS", 0)
    for key in (3, 4):
        agent.spawn(key, "ann", "dd", "if=/dev/zero", "of=/dev/null", "bs=50M", "count=1")
        end = await agent.end(key)
        assert (end.status, end.usage[1] > 50e6) == (0, True)
        agent.say("ping", 0)
    await wait_until(lambda: not psutil.Process(agent.router.pid).children(), "end of the sandboxes")
