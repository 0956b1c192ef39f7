"""One master's audit log: writes what the state hands over, completes it from the other masters, and searches it.

Writing is in no hurry, as the log and the snapshots hold the latest entries and hand them over again after a crash.
Errors of the files never stop a master: they are logged, and named in the answer to every search.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.common.event_loop import sleep_aligned
from depalma.master.audit.files import BLOCK_VERSIONS, AuditFiles, BlockFile, merged
from depalma.master.jobarchive.peers import Peers
from depalma.master.jobarchive.replication import ReplicatedStore
from depalma.master.state.audit import KEEP_ENTRIES, AuditEntry
from depalma.master.state.printable_text import moment
from depalma.model.api.users import AuditPage, AuditView

log = logging.getLogger(__name__)

KEEP_S = 366 * 86_400.0
#: Entries are written after this time, or when so many wait: far fewer than a snapshot holds.
_WRITE_S, _WRITE_ENTRIES = 30.0, KEEP_ENTRIES // 5
#: Most entries that wait in memory while the files cannot be written.
_MAX_UNWRITTEN = 200_000
#: One page of a search reads no more files than this, however little it finds.
_BLOCKS_A_PAGE = 32


class AuditQuery(Struct, frozen=True, kw_only=True):
    """Which entries are wanted."""

    newest_first: bool = False
    after: int = 0  #: the index after which the page begins, in that order; 0 = at the beginning
    since: float = 0.0
    until: float = math.inf
    person: str | None = None
    action: str = ""  #: a part of the action
    limit: int = 1000

    def place(self, index: int) -> int:
        """Returns a number that rises in the wanted order."""
        return -index if self.newest_first else index

    def is_ahead(self, index: int) -> bool:
        """Returns whether an entry with this index has not been on an earlier page."""
        return not self.after or self.place(index) > self.place(self.after)

    def matches(self, entry: AuditEntry) -> bool:
        return (
            self.is_ahead(entry.index)
            and self.since <= entry.at < self.until
            and self.person in (None, entry.person)
            and self.action in entry.action
        )


class _FileThread:
    """Runs work on the files in a thread of their own, and opens the directory at the first use. Errors: OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._thread = ThreadPoolExecutor(1, "audit")
        self._files: AuditFiles | None = None

    async def run[T](self, work: Callable[[AuditFiles], T]) -> T:
        def with_files() -> T:
            self._files = self._files or AuditFiles(self.path)
            return work(self._files)

        return await asyncio.get_running_loop().run_in_executor(self._thread, with_files)

    tidy = write = run  # The files check for themselves whether the disk has room.

    async def close(self) -> None:
        await asyncio.to_thread(self._thread.shutdown)


class AuditArchive(ReplicatedStore):
    """The audit log in a directory of a master. Use it on the event loop's thread only."""

    NAME = "audit log"
    COMPARE_S = 3600.0  # Each master writes all entries by itself.

    def __init__(self, directory: Path, peers: Peers) -> None:
        self._files = _FileThread(directory)
        super().__init__(self._files, peers)
        self._unwritten: list[AuditEntry] = []
        self._writing = asyncio.Lock()
        self._problem = ""
        self._dropped = 0  #: entries that were discarded while the files could not be written
        self._behind = False  #: a snapshot may have skipped entries, and no other master has been asked since

    def take(self, entries: list[AuditEntry], *, restored: bool = False) -> None:
        """Queues the entries of applied log commands for writing.

        `restored` says that a snapshot was installed before them, so earlier entries may have to be fetched from
        others.
        """
        self._unwritten += entries
        if restored:
            self._behind = True
            self.suspect()

    async def run(self) -> None:
        """Writes, completes and trims the audit log until it is cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_writing())
            group.create_task(self.replicate())

    async def close(self) -> None:
        """Writes the queued entries, and ends the thread that accesses the files."""
        await self.write()
        await self._files.close()

    async def search(self, query: AuditQuery) -> AuditPage:
        """Returns a page of entries. Errors: OSError."""
        unwritten = self._unwritten.copy()
        page = await self._files.run(lambda files: _search(files, unwritten, query))
        # A note at this point means a damaged file, so the other masters are asked for it at once.
        if page.notes:
            self.suspect()
        if self._problem:
            page.notes.append(self._problem)
        if self._dropped:
            page.notes.append(f"{self._dropped} entries could not be written; they are fetched if a master has them")
        if self._behind and self._peers.peers():
            page.notes.append("this master is still comparing its record with those of the others; ask again")
        return page

    async def write(self) -> None:
        """Writes the queued entries.

        If that fails, the newest _MAX_UNWRITTEN of them stay in memory for the next try.
        """
        async with self._writing:
            entries = self._unwritten.copy()
            if not entries:
                return
            try:
                await self._files.run(lambda files: files.add(entries))
            except OSError as error:
                if not self._problem:
                    log.error("the audit log cannot be written to %s: %s", self._files.path, error)
                self._problem = f"the audit log cannot be written, and new entries wait in memory: {error}"
                self._dropped += max(0, len(self._unwritten) - _MAX_UNWRITTEN)
                del self._unwritten[:-_MAX_UNWRITTEN]
            else:
                self._problem = ""
                del self._unwritten[: len(entries)]

    async def _prepare(self) -> None:
        """Writes the queued entries and deletes expired files. The peer does the same, so they do not come back."""
        await self.write()
        try:
            await self._files.run(lambda files: files.drop_before(time.time() - KEEP_S))
        except OSError as error:
            log.warning("old entries of the audit log cannot be removed: %s", error)

    async def _after_comparing(self, failed: Collection[str]) -> None:
        if any(peer not in failed for peer in self._peers.peers()):
            self._behind = False

    async def _keep_writing(self) -> None:
        """Writes the queued entries every _WRITE_S, or sooner if many wait and the last write has not failed."""
        written_at = time.monotonic()
        while True:
            await sleep_aligned()
            many = len(self._unwritten) >= _WRITE_ENTRIES and not self._problem
            if many or time.monotonic() - written_at >= _WRITE_S:
                await self.write()
                written_at = time.monotonic()


def _search(files: AuditFiles, unwritten: list[AuditEntry], query: AuditQuery) -> AuditPage:
    """Returns a page of the matching entries in the files and in `unwritten`.

    At most _BLOCKS_A_PAGE blocks are read, so a page may be empty and still name a next one.
    """

    order = slice(None, None, -1 if query.newest_first else 1)

    def last_index(block: int) -> int:
        """Returns the index with which a block ends, in the wanted order."""
        return range(block * BLOCK_VERSIONS, (block + 1) * BLOCK_VERSIONS)[order][-1]

    def is_wanted(file: BlockFile) -> bool:
        return query.is_ahead(last_index(file.block)) and query.since <= file.last_at and file.first_at < query.until

    blocks = sorted({file.block for file in files.names() if is_wanted(file)})[order]
    found: list[AuditEntry] = []
    following: int | None = None
    for number, block in enumerate(blocks):
        if number == _BLOCKS_A_PAGE or len(found) > query.limit:
            following = last_index(blocks[number - 1])
            break
        found += filter(query.matches, files.read(block))

    def up_to(last: int | None, entries: list[AuditEntry]) -> list[AuditEntry]:
        return [entry for entry in entries if last is None or query.place(entry.index) <= query.place(last)]

    found = merged(found, filter(query.matches, up_to(following, unwritten)))[order]
    if len(found) > query.limit:
        # The next page begins after a version, so entries with the same version must stay on one page.
        following = found[query.limit - 1].index
        found = up_to(following, found)
    notes = [
        f"entries from {moment(file.first_at)} to {moment(file.last_at)} may be missing: their file is damaged, and no "
        "other master has sent it yet"
        for file in sorted(filter(is_wanted, files.damaged))
    ]
    return AuditPage([AuditView(*msgspec.structs.astuple(entry)) for entry in found], following, notes)
