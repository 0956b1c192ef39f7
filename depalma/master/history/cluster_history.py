"""`ClusterHistory`: what neither the state nor the archive of jobs remembers: who led, the states of hosts, and how
much ran and waited. Each master records what it sees, and fetches from the others what it missed."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Protocol

from depalma.common.event_loop import in_slices, sleep_aligned
from depalma.master.history.database import DAY_S, HistoryDatabase, HistoryRows
from depalma.master.history.recorder import HistoryRecorder
from depalma.master.jobarchive.files import BALLAST_BYTES, ArchiveFile, ArchivePaused
from depalma.master.jobarchive.peers import Peers
from depalma.master.jobarchive.replication import ReplicatedStore
from depalma.master.state.cluster_state import ClusterState

log = logging.getLogger(__name__)

WRITE_S = 2.0
_AFTER_ERROR_S = 30.0
#: Masters hear from each other every second.
_SILENT_S = 5.0


class ObservedReplica(Protocol):
    """What the history reads of a replica."""

    @property
    def term(self) -> int: ...
    @property
    def leader_id(self) -> str | None: ...
    @property
    def newest_snapshot(self) -> tuple[int, int] | None: ...
    def contacts(self) -> Mapping[str, float]: ...


class ClusterHistory(ReplicatedStore):
    """One master's history of the cluster, kept for `days` (at least one). Use it on the event loop's thread only."""

    NAME = "history"
    COMPARE_S = 600.0

    def __init__(
        self,
        master_id: str,
        directory: Path,
        days: float,
        state: Callable[[], ClusterState],
        replica: ObservedReplica,
        peers: Peers,
        *,
        wall: Callable[[], float] = time.time,
        reserve_bytes: int = BALLAST_BYTES,
    ) -> None:
        self._master_id = master_id
        self._keep_s = max(1.0, days) * DAY_S
        self._state = state
        self._replica = replica
        self._wall = wall
        self._file = ArchiveFile(directory, HistoryDatabase, on_new=self._begin_again, reserve_bytes=reserve_bytes)
        super().__init__(self._file, peers)
        self._recorder = HistoryRecorder(state(), HistoryRows(), wall())
        self._term: tuple[int, str, float, float] | None = None  #: number, leader, first and last seen
        self._snapshot: tuple[int, int] | None = None
        self._silent: set[str] = set()  #: the other masters that are out of reach
        self._writing = asyncio.Lock()
        self._rows_lost = False

    @property
    def problem(self) -> str:
        """Why nothing is recorded at the moment, or empty."""
        return self._file.problem

    def changed(self, jobs: Collection[int]) -> None:
        """Notes the jobs that a batch of log commands has changed. The master calls it after each batch."""
        self._recorder.stale.update(jobs)
        if self._recorder.is_behind:
            self._recorder.read_events()

    async def task_counts(self) -> dict[str, int]:
        """Returns how many tasks wait, and how many are on hosts."""
        if self._recorder.state is not self._state():
            self._begin_again()
        recorder = self._recorder
        await in_slices(recorder.count_tasks())
        return {"queued": recorder.queued, "running": recorder.running}

    async def read[T](self, work: Callable[[HistoryDatabase], T]) -> T:
        """Records and writes everything up to now, and then runs a query on the database in a thread.

        Errors: ArchivePaused.
        """
        await self._write_all()
        return await self._file.read(work)

    async def run(self) -> None:
        """Records, fetches and deletes, until cancelled."""
        self._snapshot = self._replica.newest_snapshot
        self._mark("master.started", "started")
        while True:
            try:
                await self._record()
            # All masters record the same data, so one value that cannot be stored would otherwise stop them all.
            except Exception:
                log.exception("the history of the cluster has a gap; nothing else is affected")
                await asyncio.sleep(_AFTER_ERROR_S)

    async def _record(self) -> None:
        """Samples the cluster periodically, while two subtasks write the rows and fetch those of the other masters."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_writing())
            group.create_task(self.replicate())
            while True:
                await self.look()
                await sleep_aligned()

    async def close(self) -> None:
        """Writes what is left and closes the file."""
        if self._term is not None:
            await self._write()
        await self._file.close()

    async def look(self) -> None:
        """Records the events, counts, Raft term and snapshot that are new since the last call."""
        await self.task_counts()
        now, recorder, replica = self._wall(), self._recorder, self._replica
        recorder.read_events()
        leader, known = replica.leader_id, self._term
        recorder.sample(now, current=leader is not None and known is not None)
        if leader is not None:
            if known is None or known[0] != replica.term:
                recorder.rows.terms += [known] if known else []
                known = replica.term, leader, now, now
                self.suspect()
            self._term = (*known[:3], max(known[3], now - replica.contacts().get(leader, 0.0)))
        self._note_silent_masters()
        if (snapshot := replica.newest_snapshot) and snapshot != self._snapshot:
            self._snapshot = snapshot
            self._mark("master.snapshot", f"saved a snapshot up to entry {snapshot[0]:,} ({snapshot[1]:,} bytes)")

    def _note_silent_masters(self) -> None:
        """Marks when another master goes out of reach, and when it is back. Only the leader records that."""
        contacts = self._replica.contacts()
        silent = {peer for peer, silent_s in contacts.items() if silent_s > _SILENT_S}
        if self._replica.leader_id is None or 2 * len(silent) > len(contacts):
            return  # Without a majority, it is this master that is cut off or has stalled.
        if self._replica.leader_id == self._master_id:
            for peer in sorted(silent - self._silent):
                self._mark("master.lost", "went out of reach", peer, ago_s=contacts[peer])
            for peer in sorted((self._silent - silent) & contacts.keys()):
                self._mark("master.recovered", "is within reach again", peer)
        self._silent = silent

    def _mark(self, kind: str, text: str, master: str = "", ago_s: float = 0.0) -> None:
        """Records an event of a master, by default of this one, on the history's timeline."""
        master = master or self._master_id
        self._recorder.rows.marks.append((self._wall() - ago_s, kind, master, f"master {master} {text}"))

    def _begin_again(self) -> None:
        """Starts a new recorder, which records all hosts anew, and has the other masters asked for missed rows.

        This is needed when a snapshot has replaced the state, or when rows were lost.
        """
        self._recorder = HistoryRecorder(self._state(), self._recorder.rows, self._wall())
        self.suspect()

    async def _write(self) -> None:
        """Writes the rows that were collected since the last write to the history's file.

        If the file cannot be used, the rows are dropped, and recording starts anew once it works again.
        """
        async with self._writing:
            rows, self._recorder.rows = self._recorder.rows, HistoryRows()
            rows.terms += [self._term] if self._term else []
            try:
                await self._file.write(lambda database: database.write(rows))
            except ArchivePaused:  # it was logged; rows must not pile up in memory
                self._rows_lost = True
            else:
                if self._rows_lost:
                    self._rows_lost = False
                    self._begin_again()

    async def _keep_writing(self) -> None:
        while True:
            await sleep_aligned(WRITE_S)
            await self._write()

    async def _write_all(self) -> None:
        await self.look()
        # Shielded, because a cancelled write would lose the rows that it has taken.
        await asyncio.shield(self._write())

    async def _prepare(self) -> None:
        """Writes the latest rows and deletes the old ones. The peer does the same, so they do not come back."""
        await self._write_all()
        await self._file.tidy(lambda database: database.trim(self._wall(), self._keep_s))
