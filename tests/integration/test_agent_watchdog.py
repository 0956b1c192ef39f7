"""What becomes of tasks when neither agent nor monitor can end them: the watchdog does, and the next agent."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import psutil
import pytest

from chaos.waiting import guarantee
from depalma.model import JobSpec
from depalma.model.protocols.agents import Assignment
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until
from tests.support.processes import named

#: A process of a session of its own, and one that hides its environment and whose parent is dead.
HIDING = "setsid sleep 3042 & echo $! >>pids; (env -i sleep 3042 & echo $! >>pids); echo $$ >>pids; wait"
MARKED = "setsid sleep 3042 & echo $! >>pids; : ; echo $$ >>pids; wait"
#: The process title is written over the environment: by the task, and by a daemon that it has left.
_TITLED = """perl -e '$0 = "server " x 20000; system "echo $$ >>pids"; sleep 3042'"""
RETITLED = f"(setsid {_TITLED} &); exec {_TITLED}"


def watchdogs(agent: AgentProcess) -> list[psutil.Process]:
    """Returns the watchdog, or none: it may just be starting."""
    return named(psutil.Process(agent.pid).children(), "task-watchdog")


class Task:
    """A task that has written down its processes, on an agent with its monitor and its watchdog."""

    def __init__(self, agent: AgentProcess, directory: Path) -> None:
        self.agent = agent
        self.pids = directory / "pids"
        (self.watchdog,) = watchdogs(agent)
        self.monitor = psutil.Process(agent.monitor_pid())

    @classmethod
    async def begin(cls, leader: FakeLeader, agent: AgentProcess, directory: Path, script: str) -> Task:
        leader.job(1, JobSpec(kind="command", argv=("sh", "-c", script), cwd=str(directory)))
        await leader.assign(Assignment(1, 0, 1, 1))
        wanted = script.count("echo")
        pids = directory / "pids"
        await wait_until(lambda: pids.exists() and pids.read_text().count("\n") == wanted, "all of the task")
        await wait_until(lambda: watchdogs(agent), "watchdog")
        return cls(agent, directory)

    def alive(self) -> list[int]:
        """Returns which of its processes live."""
        found = []
        for pid in map(int, self.pids.read_text().split()):
            try:
                process = psutil.Process(pid)
                if process.status() != psutil.STATUS_ZOMBIE and process.cwd() == str(self.pids.parent):
                    found.append(pid)
            except psutil.NoSuchProcess:
                continue
        return found

    async def lose_agent_and_monitor(self, *, watchdog: bool) -> None:
        """Both in the same moment, with or without the watchdog."""
        self.agent.signal(signal.SIGSTOP)
        if watchdog:
            self.watchdog.kill()
        os.kill(self.monitor.pid, signal.SIGKILL)
        self.agent.signal(signal.SIGKILL)
        await self.agent.exit_code()


async def test_agent_and_monitor_killed_together_leave_nothing(
    leader: FakeLeader, agent: AgentProcess, tmp_path: Path
) -> None:
    task = await Task.begin(leader, agent, tmp_path, MARKED)
    await task.lose_agent_and_monitor(watchdog=False)
    with guarantee():
        await wait_until(lambda: not task.alive(), "end of the task")
    await wait_until(lambda: not task.watchdog.is_running(), "end of the watchdog")


async def test_all_three_killed_together_are_cleaned_up_by_the_next(
    leader: FakeLeader, agent: AgentProcess, tmp_path: Path
) -> None:
    task = await Task.begin(leader, agent, tmp_path, MARKED)
    await task.lose_agent_and_monitor(watchdog=True)
    assert task.alive()

    before = len(leader.hellos)
    agent.start()
    await wait_until(lambda: len(leader.hellos) > before, "new agent")

    assert not task.alive()


@pytest.mark.parametrize("watchdog", [False, True])
async def test_a_task_that_overwrote_its_environment_is_found(
    leader: FakeLeader, agent: AgentProcess, tmp_path: Path, watchdog: bool
) -> None:
    task = await Task.begin(leader, agent, tmp_path, RETITLED)
    try:
        await task.lose_agent_and_monitor(watchdog=watchdog)
        if watchdog:
            agent.start()
            await wait_until(lambda: len(leader.hellos) > 1, "new agent")
            assert not task.alive()
        with guarantee():
            await wait_until(lambda: not task.alive(), "end of the task")
    finally:
        for pid in task.alive():
            os.kill(pid, signal.SIGKILL)


async def test_when_the_monitor_stands_still_and_the_agent_dies_the_lease_ends_all(
    leader: FakeLeader, agent: AgentProcess, tmp_path: Path
) -> None:
    leader.lease_s = 4.0
    await leader.renew()  # a lease that was given is not taken back
    task = await Task.begin(leader, agent, tmp_path, HIDING)
    task.monitor.suspend()
    try:
        agent.signal(signal.SIGKILL)
        with guarantee():
            await wait_until(lambda: not task.alive(), "end of the task")
    finally:
        task.monitor.resume()


async def test_it_goes_with_its_agent_and_comes_again_when_it_is_killed(
    leader: FakeLeader, agent: AgentProcess, tmp_path: Path
) -> None:
    task = await Task.begin(leader, agent, tmp_path, MARKED)
    task.watchdog.kill()
    await wait_until(lambda: [one for one in watchdogs(agent) if one.pid != task.watchdog.pid], "another one")
    assert task.alive(), "nothing happens to tasks"
    (again,) = watchdogs(agent)
    agent.signal(signal.SIGTERM)
    assert await agent.exit_code() == 0
    assert not again.is_running()
    assert not task.alive()
