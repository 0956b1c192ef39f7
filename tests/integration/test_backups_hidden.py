"""The second place of backups has the cluster's secrets: the tasks of users must not read it, nor hang with it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from depalma.model import JobSpec
from depalma.model.protocols.agents import Assignment, JobTemplate
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until


@pytest.mark.parametrize("hangs", [False, True])
async def test_a_user_cannot_look_into_it(
    leader: FakeLeader, tmp_path: Path, hanging: Path, tmp_path_factory: pytest.TempPathFactory, hangs: bool
) -> None:
    (tmp_path / "token").touch()
    place = hanging / "lab" if hangs else tmp_path
    agent = AgentProcess(tmp_path_factory.mktemp("agent"), [leader.url], backup_dir=str(place))
    agent.start()
    try:
        await wait_until(lambda: leader.connected, "connection")
        spec = JobSpec(kind="command", argv=("test", "-r", str(place / "token")))
        leader._specs[1] = JobTemplate(1, spec, 0, "", proven_user="ada")
        await leader.assign(Assignment(1, 0, 1, 1))
        assert (await leader.report((1, 0, 1))).exit_code == 1
    finally:
        subprocess.run(["umount", "-f", str(hanging)], check=False, capture_output=True)  # noqa: ASYNC221
        await agent.stop()
