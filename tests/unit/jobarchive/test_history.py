"""The history of the cluster: floods of events, masters that missed something, damaged and full disks, old age."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from depalma.master.history.cluster_history import ClusterHistory
from depalma.master.history.database import DAY_S, HistoryDatabase, HistoryRows
from depalma.master.state.commands import AddHost, AnyLogCommand, HostLost, HostUp, SubmitJob, encode
from depalma.master.state.event_log import KEEP_EVENTS
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import JobSpec
from tests.support.other_masters import OtherMasters
from tests.unit.api.conftest import FACTS, LoneReplica

BEGIN = 1_024_000_000


class Recording:
    """A state and its history, on a clock of their own."""

    def __init__(self, directory: Path, peer: Recording | None = None, reserve_bytes: int = 0) -> None:
        self.now, peers = float(BEGIN), OtherMasters({"m2": peer.history} if peer else {})
        self.machine, self.replica = ClusterStateMachine(), LoneReplica()
        options: dict[str, Any] = {"wall": lambda: self.now, "reserve_bytes": reserve_bytes}
        self.history = ClusterHistory("m1", directory, 30, lambda: self.machine.state, self.replica, peers, **options)

    def apply(self, command: AnyLogCommand) -> None:
        self.machine.apply(encode(command), 1)
        self.history.changed(self.machine.drain_changes().jobs)

    async def live(self) -> None:
        """64 seconds with a host, which is then lost in a flood of events; 64 more under another leader."""
        self.apply(AddHost("", "h1", (), {}, 0, 4, 0, self.now))
        self.apply(HostUp("h1", "one", FACTS, self.now))
        self.apply(SubmitJob("", JobSpec(kind="command", argv=("true",), count=7), self.now))
        for second in range(129):
            self.now = BEGIN + second
            await self.history.look()
            if second == 64:
                self.apply(HostLost("h1", "one", "silent", self.now))
                for _ in range(2 * KEEP_EVENTS // 1_000):
                    self.machine.state.events.add("task.started", self.now, refs=((1, 0, 1),) * 1_000)
                    self.history.changed(())
                self.replica.term, self.replica.leader_id = 2, "m2"


@pytest.fixture
async def recording(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Callable[..., Recording]]:
    made: list[Recording] = []

    def make(folder: Path | None = None, **options: Any) -> Recording:
        made.append(Recording(folder or tmp_path_factory.mktemp("master"), **options))
        return made[-1]

    yield make
    for each in made:
        await each.history.close()


def check(database: HistoryDatabase) -> None:
    assert [[host[1] for host in database.hosts_at(BEGIN + at)] for at in (-1, 63, 64)] == [[], ["up"], ["lost"]]
    assert database.terms(1e11, 9) == [(2, "m2", BEGIN + 65, BEGIN + 128), (1, "m1", BEGIN, BEGIN + 64)]
    assert database.bins(BEGIN, 64, 3)[1:3] == [[7, 7, None], [4, 0, None]]
    assert database.bins(BEGIN, 1024, 1)[2] == [2]
    assert database.peaks(BEGIN, BEGIN + 1024) == {"running": 0, "queued": 7, "hosts_up": 1}
    assert [mark.text for mark in database.marks(0, 1e11, 9, "h1", "host.l")] == ["h1 was lost: silent"]


async def test_a_master_with_a_damaged_file_gets_all_from_another(
    recording: Callable[..., Recording], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("depalma.master.history.database.HistoryDatabase.PIECE", 32)
    (tmp_path / HistoryDatabase.FILE).write_bytes(b"no database" * 1_000)
    one = recording()
    other = recording(tmp_path, peer=one)
    await one.live()
    await one.history.read(check)
    for _ in range(2):
        assert await other.history.compare()
        await other.history.read(check)


@pytest.mark.parametrize("limit", ["age", "size"])
async def test_deleted_rows_do_not_come_back(recording: Callable[..., Recording], tmp_path: Path, limit: str) -> None:
    one = recording()
    await one.live()
    other = recording(tmp_path, peer=one)
    assert await other.history.compare()
    one.now = later = BEGIN + (31 if limit == "age" else 1) * DAY_S
    with closing(HistoryDatabase(tmp_path / HistoryDatabase.FILE)) as database, pytest.MonkeyPatch.context() as patch:
        if limit == "size":
            patch.setattr("depalma.master.history.database.MAX_BYTES", 0)
        database.trim(later, 30 * DAY_S)
    other = recording(tmp_path, peer=one)
    other.now = later
    assert await other.history.compare()
    assert await other.history.read(lambda database: database.marks(0, BEGIN + 200, 9)) == []


async def test_a_full_disk_pauses_the_history_and_says_so(recording: Callable[..., Recording]) -> None:
    one = recording(reserve_bytes=1 << 62)
    await one.live()
    assert await one.history.read(lambda database: database.terms(1e11, 9)) == []
    assert "history of the cluster is paused" in one.history.problem


async def test_age_takes_the_detail_first_and_leaves_each_host_its_last_state(
    recording: Callable[..., Recording], tmp_path: Path
) -> None:
    one = recording(tmp_path)
    await one.live()
    await one.history.read(check)
    database = HistoryDatabase(tmp_path / HistoryDatabase.FILE)
    database.trim(BEGIN + 3 * DAY_S, 30 * DAY_S)
    check(database)
    assert database.bins(BEGIN, 1, 1)[1] == [None]
    database.trim(BEGIN + 31 * DAY_S, 30 * DAY_S)
    _, left = msgspec.msgpack.decode(database.piece(BEGIN // database.PIECE), type=tuple[int, HistoryRows])
    database.close()
    assert (left.marks, left.samples, left.terms, [host[2] for host in left.hosts]) == ([], [], [], ["lost"])
