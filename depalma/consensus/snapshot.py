"""Snapshot files on disk: written or received under a temporary name, checked, then renamed into place."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from depalma.consensus.disk import AppendFile, Disk, disk_errors
from depalma.consensus.errors import JournalDamaged, SnapshotDamaged
from depalma.consensus.journal import Journal
from depalma.consensus.log import FIRST_INDEX, Log
from depalma.consensus.settings import MemberList
from depalma.consensus.snapshot_format import Header, SnapshotReader, write

logger = logging.getLogger(__name__)

_NAME = re.compile(r"snapshot-(\d{20})\.snap")
_WRITTEN = "snapshot.tmp"
_RECEIVED = "snapshot-received.tmp"
#: a sync follows after this much data, so that a sync of the journal never waits for more than that
_SYNC_BYTES = 8 << 20


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A durable snapshot file."""

    index: int
    term: int
    sequence: int
    name: str
    size_bytes: int
    member_list: MemberList | None = None


class SnapshotStore:
    """The newest snapshot of one replica, and the ones being written and received."""

    def __init__(self, disk: Disk) -> None:
        self.newest: Snapshot | None = None
        self._disk = disk
        self._receiving: AppendFile | None = None
        self._received = (0, 0)  #: index and size of the snapshot that is being received
        self._received_bytes = 0
        self._unsynced_bytes = 0

    def open(self) -> Iterator[bytes] | None:
        """Find and verify the newest snapshot at start-up, and remove older and unfinished ones.

        Returns its state in pieces that have to be read at once; None if there is no snapshot. Raises SnapshotDamaged
        and DiskFailed, also while the pieces are read.
        """
        with disk_errors("reading", self._disk.path("snapshots")):
            names = [name for name in self._disk.names() if _NAME.fullmatch(name)]
            for name in self._disk.names():
                if name in (_WRITTEN, _RECEIVED):
                    self._disk.remove(name)
            if not names:
                return None
            size = self._disk.size(names[-1])
        header = self._check(names[-1])
        self.newest = _snapshot(header, names[-1], size)
        self._remove_older()
        return self._reader(names[-1]).pieces()

    def write(self, header: Header, pieces: Iterable[bytes]) -> None:
        """Write and sync a snapshot under its temporary name. May run in a forked child."""
        file = self._disk.create(_WRITTEN)
        unsynced = 0

        def put(data: bytes) -> None:
            nonlocal unsynced
            file.write(data)
            unsynced += len(data)
            if unsynced >= _SYNC_BYTES:
                file.sync()
                unsynced = 0

        try:
            write(put, header, pieces)
            file.sync()
        finally:
            file.close()

    def publish(self, header: Header) -> Snapshot | None:
        """Rename the written snapshot into place, durably; None if a newer one has been received meanwhile."""
        if self.newest is not None and self.newest.index >= header.index:
            return None
        return self._put(_WRITTEN, header)

    def read_chunk(self, snapshot: Snapshot, offset: int, size: int) -> bytes:
        """Read a piece of the file, to be sent. Raises DiskFailed."""
        with disk_errors("reading", self._disk.path(snapshot.name)):
            return self._disk.read_at(snapshot.name, offset, size)

    def receive_chunk(self, index: int, size: int, offset: int, data: bytes) -> int:
        """Store a piece of the leader's snapshot of `size` bytes; returns the next offset. Raises DiskFailed."""
        with disk_errors("writing", self._disk.path(_RECEIVED)):
            # Snapshots of one index can differ in size between leaders: start again rather than mix two files.
            if self._receiving is None or (index, size) != self._received:
                self.discard_received()
                if offset:
                    return 0
                self._receiving = self._disk.create(_RECEIVED)
                self._received = (index, size)
            if offset == self._received_bytes and data:
                self._receiving.write(data)
                self._received_bytes += len(data)
                self._unsynced_bytes += len(data)
                if self._unsynced_bytes >= _SYNC_BYTES:
                    self._receiving.sync()
                    self._unsynced_bytes = 0
        return self._received_bytes

    def finish_received(self) -> tuple[Snapshot, Iterator[bytes]]:
        """Check the received snapshot and rename it into place, durably; its state has to be read at once.

        Raises SnapshotDamaged (the received file is then discarded) and DiskFailed.
        """
        with disk_errors("writing", self._disk.path(_RECEIVED)):
            assert self._receiving is not None
            self._receiving.sync()
        try:
            header = self._check(_RECEIVED)
        except SnapshotDamaged:
            self.discard_received()
            raise
        self._receiving.close()
        self._receiving = None
        snapshot = self._put(_RECEIVED, header)
        return snapshot, self._reader(snapshot.name).pieces()

    def discard_received(self) -> None:
        """Abandon a partly received snapshot."""
        if self._receiving is not None:
            self._receiving.close()
            self._receiving = None
        self._received_bytes = self._unsynced_bytes = 0

    def close(self) -> None:
        """Close the file of a partly received snapshot."""
        self.discard_received()

    def _reader(self, name: str) -> SnapshotReader:
        def read_at(offset: int, size: int) -> bytes:
            with disk_errors("reading", self._disk.path(name)):
                return self._disk.read_at(name, offset, size)

        return SnapshotReader(read_at, self._disk.path(name))

    def _check(self, name: str) -> Header:
        """Read the whole file and compare its checksums before its state is used."""
        reader = self._reader(name)
        reader.check()
        reader.check_end()
        return reader.header

    def _put(self, temporary: str, header: Header) -> Snapshot:
        """Rename a complete temporary file into place, durably, make it the newest snapshot, and remove older ones."""
        name = f"snapshot-{header.index:020d}.snap"
        with disk_errors("placing", self._disk.path(name)):
            self._disk.rename(temporary, name)
            self._disk.sync_dir()
            size = self._disk.size(name)
        self.newest = _snapshot(header, name, size)
        self._remove_older()
        return self.newest

    def _remove_older(self) -> None:
        """Remove older snapshots, of which files may be left after a crash; the newest one is durable."""
        assert self.newest is not None
        with disk_errors("removing", self._disk.path("snapshots")):
            for name in self._disk.names():
                if _NAME.fullmatch(name) and name < self.newest.name:
                    self._disk.remove(name)


def _snapshot(header: Header, name: str, size_bytes: int) -> Snapshot:
    return Snapshot(header.index, header.term, header.sequence, name, size_bytes, header.member_list)


def reconcile(journal: Journal, snapshot: Snapshot) -> None:
    """Make the journal continue after a durable snapshot, without losing an entry that may be committed.

    Raft's rule: a log that has the snapshot's last entry keeps the entries after it. Any other log ends earlier or
    differs there, so it has no committed entry after the snapshot.
    """
    if not follows(journal.log, snapshot):
        journal.reset(snapshot.index, snapshot.term)


def follows(log: Log, snapshot: Snapshot) -> bool:
    """Whether the log has the snapshot's last entry."""
    return log.base_index <= snapshot.index <= log.last_index and log.term_at(snapshot.index) == snapshot.term


def open_log(disk: Disk, store: SnapshotStore, journal: Journal) -> Iterator[bytes] | None:
    """Open snapshot and journal and check that no entry between them is missing; returns the snapshot's state.

    Raises JournalDamaged, SnapshotDamaged, DiskFailed.
    """
    state = store.open()
    journal.open()
    reached = store.newest.index if store.newest else FIRST_INDEX
    if journal.log.base_index > reached:
        raise JournalDamaged(
            disk.path("journal"), f"it begins after entry {journal.log.base_index}, but the snapshot ends at {reached}"
        )
    return state
