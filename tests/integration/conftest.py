"""A real agent before a leader of the test's own: one a test (`leader`, `agent`), or one a file (`pair`)."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from depalma.agent.directory.agent_directory import empty_directory
from depalma.deploy.local.forked_daemons import DaemonForkServer
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until


@asynccontextmanager
async def running(
    leader: FakeLeader, directory: Path, settings: dict[str, Any], fork_server: DaemonForkServer | None = None
) -> AsyncIterator[AgentProcess]:
    process = AgentProcess(directory, [leader.url], **settings)
    process.start(fork_server)
    try:
        await wait_until(lambda: leader.connected, "connection")
        yield process
    finally:
        await process.stop()


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    """Its `slots`, and settings of the cluster file; a file that wants others has a fixture of this name."""
    return {}


@pytest.fixture
async def leader() -> AsyncIterator[FakeLeader]:
    """A leader that does what the test says."""
    async with FakeLeader() as fake:
        yield fake


@pytest.fixture
async def agent(
    leader: FakeLeader, tmp_path: Path, agent_settings: dict[str, Any], fork_server: DaemonForkServer
) -> AsyncIterator[AgentProcess]:
    """An agent process that is connected to the leader, forked as those of a local cluster. Its directory:
    `tmp_path`."""
    async with running(leader, tmp_path, agent_settings, fork_server) as process:
        yield process


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def pair(
    tmp_path_factory: pytest.TempPathFactory, agent_settings: dict[str, Any], fork_server: DaemonForkServer
) -> AsyncIterator[tuple[FakeLeader, AgentProcess]]:
    """One leader and one agent for all tests of a file: starting one takes longer than most of them."""
    async with (
        FakeLeader() as fake,
        running(fake, tmp_path_factory.mktemp("agent"), agent_settings, fork_server) as process,
    ):
        yield fake, process


@pytest_asyncio.fixture(loop_scope="module")
async def leader_of_new_agent(tmp_path_factory, agent_settings, fork_server) -> AsyncIterator[FakeLeader]:
    """For tests that count on one worker. The agent of `pair` may replace one that lacks an earlier test's imports."""
    async with FakeLeader() as fake, running(fake, tmp_path_factory.mktemp("agent"), agent_settings, fork_server):
        yield fake


@pytest_asyncio.fixture(loop_scope="module")
async def renewed(pair: tuple[FakeLeader, AgentProcess]) -> FakeLeader:
    """The leader of `pair`, whose agent has nothing of earlier tests: the same attempts come again in every one."""
    leader, process = pair
    await leader.renew()
    for name in ("output", "staged"):
        empty_directory(process.root / name)
    return leader
