"""Reports on a disk that is really full, and checks that misbehave."""

from __future__ import annotations

import base64
import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from depalma.agent.directory.agent_directory import ReportJournal
from depalma.agent.directory.disk_space import Ballast
from depalma.agent.directory.report_store import ReportStore
from depalma.agent.host.health_checks import CheckProgram, directory_check
from depalma.model import JobSpec, Report
from depalma.model.protocols.agents import Assignment
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    directory = tmp_path / "agent"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", directory], check=True)
    yield directory
    subprocess.run(["umount", "-l", directory], check=True)


def fill(disk: Path) -> None:
    with pytest.raises(OSError, match="No space"):
        (disk / "filler").write_bytes(bytes(5 << 20))


def stays_full(disk: Path) -> bool:
    """Takes all free space. That is not enough while the agent's probe has a block, which it is about to free."""
    with pytest.raises(OSError, match="No space"), (disk / "filler").open("ab") as filler:
        filler.write(bytes(5 << 20))
    with contextlib.suppress(FileNotFoundError):
        if (disk / "probe").stat().st_blocks:
            return False
    return os.statvfs(disk).f_bavail == 0


def test_reports_take_the_reserve_then_wait_in_the_monitor_for_space(disk: Path) -> None:
    first, second = (Report(1, task, 1, "failed", error="x" * 9000) for task in (0, 1))
    reserve, told = Ballast(disk), list[int]()
    reserve.fill()
    with contextlib.closing(ReportJournal(disk / "reports")) as journal:
        store = ReportStore(journal, reserve, lambda records: told.append(len(records)))
        for report in (first, second):
            fill(disk)
            store.keep((report,))
        assert (journal.load(), told) == ([first], [1])
        (disk / "filler").unlink()
        store.committed((second,))
        assert (journal.load(), told) == ([first, second], [1, 0])


async def test_a_report_outlives_its_agent_without_any_space(
    disk: Path, leader: FakeLeader, agent: AgentProcess
) -> None:
    await wait_until((disk / "reserve/15").exists, "the reserve")
    (disk / "reserve").rename(disk / "taken by others")
    await wait_until(lambda: stays_full(disk), "a full disk")
    leader.commits = False
    leader.job(1, JobSpec(kind="command", argv=("true",)))
    await leader.assign(Assignment(1, 0, 1, 1))
    report = await leader.report((1, 0, 1))
    agent.signal(signal.SIGKILL)
    (gone,) = await wait_until(lambda: leader.gone, "the monitor's word")
    assert (disk / "reports").stat().st_size == 0
    assert [msgspec.msgpack.decode(base64.b64decode(each), type=list[Report]) for each in gone["reports"]] == [[report]]


@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("sleep 600 & echo fine", ""),
        ("exit 3", "exit code 3"),
        ("kill -9 $$", "signal 9"),
        ("seq 50000; printf '\\033bad \\377\\n' >&2; false", "bad \ufffd"),
        (directory_check("/"), ""),
    ],
)
async def test_what_a_check_says(command: str, said: str) -> None:
    assert await CheckProgram(command, os.environ, 60).run() == said


async def test_checks_of_a_mount_that_hangs_do_not_pile_up(hanging: Path) -> None:
    program = CheckProgram(directory_check(str(hanging)), os.environ, 0.2)
    waiting = hanging.with_name("hanging.waiting")
    answers = []
    while len(answers) < 3 or not waiting.read_text():
        answers.append(await program.run())
    assert set(answers) == {"no answer within 0.2 s"}
    assert len(waiting.read_text().split()) == 1
    subprocess.run(["umount", "-f", hanging], check=False)  # noqa: ASYNC221 - lets go whoever waits
    await wait_until(program._reap, "the end of the check")
