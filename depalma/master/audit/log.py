"""One master's audit log: writes what the state hands over, completes it from the other masters, and searches it.

Writing is in no hurry, as the log and the snapshots hold the latest entries and hand them over again after a crash.
Errors of the files never stop a master: they are logged, and named in the answer to every search.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.common.back_off import pauses
from depalma.common.event_loop import sleep_aligned
from depalma.master.audit.files import BLOCK_VERSIONS, AuditFiles, BlockFile, merged
from depalma.master.jobarchive.peers import Peers
from depalma.master.state.audit import KEEP_ENTRIES, AuditEntry
from depalma.master.state.printable_text import moment
from depalma.model.api.users import AuditPage, AuditView

log = logging.getLogger(__name__)

FILES_PATH = "/internal/audit/files"
BLOCK_PATH = "/internal/audit/block"
KEEP_S = 366 * 86_400.0
#: Entries are written after this time, or when so many wait: far fewer than a snapshot holds.
_WRITE_S, _WRITE_ENTRIES = 30.0, KEEP_ENTRIES // 5
#: Most entries that wait in memory while the files cannot be written.
_MAX_UNWRITTEN = 200_000
#: Files are compared with the other masters' this often. While one does not answer, retries back off up to this.
_COMPARE_S = 3600.0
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


class AuditArchive:
    """The audit log in a directory of a master. Use it on the event loop; the files have a thread of their own."""

    def __init__(self, directory: Path, peers: Peers) -> None:
        self._directory = directory
        self._peers = peers
        self._thread = ThreadPoolExecutor(1, "audit")
        self._files: AuditFiles | None = None
        self._unwritten: list[AuditEntry] = []
        self._writing = asyncio.Lock()
        self._problem = ""
        self._dropped = 0  #: entries that were discarded while the files could not be written
        self._compare_at = 0.0  #: when the files are next compared with the other masters'
        self._behind = False  #: a snapshot may have skipped entries, and no other master has been asked since

    def take(self, entries: list[AuditEntry], *, restored: bool = False) -> None:
        """Queues the entries of applied log commands for writing.

        `restored` says that a snapshot was installed before them, so earlier entries may have to be fetched from
        others.
        """
        self._unwritten += entries
        if restored:
            self._behind, self._compare_at = True, 0.0

    async def run(self) -> None:
        """Writes, completes and trims the audit log until it is cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_writing())
            group.create_task(self._keep_comparing())

    async def close(self) -> None:
        """Writes the queued entries, and ends the thread that accesses the files."""
        await self.write()
        await asyncio.to_thread(self._thread.shutdown)

    async def search(self, query: AuditQuery) -> AuditPage:
        """Returns a page of entries. Errors: OSError."""
        unwritten = self._unwritten.copy()
        page = await self._with_files(lambda files: _search(files, unwritten, query))
        # A note at this point means a damaged file, so the other masters are asked for it at once.
        if page.notes:
            self._compare_at = 0.0
        if self._problem:
            page.notes.append(self._problem)
        if self._dropped:
            page.notes.append(f"{self._dropped} entries could not be written; they are fetched if a master has them")
        if self._behind and self._peers.peers():
            page.notes.append("this master is still comparing its record with those of the others; ask again")
        return page

    async def names(self) -> list[BlockFile]:
        """Writes the queued entries, and returns the names of all files for another master. Errors: OSError."""
        await self.write()
        return await self._with_files(AuditFiles.names)

    async def block(self, block: int) -> list[AuditEntry]:
        """Returns the written entries of a block, for another master. Errors: OSError."""
        return await self._with_files(lambda files: files.read(block))

    async def write(self) -> None:
        """Writes the queued entries.

        If that fails, the newest _MAX_UNWRITTEN of them stay in memory for the next try.
        """
        async with self._writing:
            entries = self._unwritten.copy()
            if not entries:
                return
            try:
                await self._with_files(lambda files: files.add(entries))
            except OSError as error:
                if not self._problem:
                    log.error("the audit log cannot be written to %s: %s", self._directory, error)
                self._problem = f"the audit log cannot be written, and new entries wait in memory: {error}"
                self._dropped += max(0, len(self._unwritten) - _MAX_UNWRITTEN)
                del self._unwritten[:-_MAX_UNWRITTEN]
            else:
                self._problem = ""
                del self._unwritten[: len(entries)]

    async def compare(self) -> bool:
        """Deletes expired files, and fetches entries that only other masters have.

        Returns whether all of them answered.
        """
        oldest = time.time() - KEEP_S
        try:
            await self._with_files(lambda files: files.drop_before(oldest))
        except OSError as error:
            log.warning("old entries of the audit log cannot be removed: %s", error)
        return all(await asyncio.gather(*(self._fetch_from(peer, oldest) for peer in self._peers.peers())))

    async def _fetch_from(self, peer: str, oldest: float) -> bool:
        """Fetches the blocks for which a peer has a file that is not here. Returns whether that has succeeded."""
        listed = await self._peers.ask_peer(peer, FILES_PATH, b"")
        if listed is None:
            return False
        try:
            theirs = msgspec.msgpack.decode(listed, type=set[BlockFile]).difference(await self.names())
            for block in sorted({file.block for file in theirs if file.last_at >= oldest}):
                if not await self._fetch_block(peer, block):
                    return False
        except (OSError, msgspec.MsgspecError, UnicodeDecodeError) as error:
            log.warning("the audit log cannot be completed from master %s: %s", peer, error)
            return False
        self._behind = False
        return True

    async def _fetch_block(self, peer: str, block: int) -> bool:
        """Merges another master's entries of one block of versions into the files. Returns whether it answered."""
        data = await self._peers.ask_peer(peer, f"{BLOCK_PATH}/{block}", b"")
        if data is None:
            return False
        await self._with_files(lambda files: files.mend(block, msgspec.msgpack.decode(data, type=list[AuditEntry])))
        return True

    async def _keep_writing(self) -> None:
        """Writes the queued entries every _WRITE_S, or sooner if many wait and the last write has not failed."""
        written_at = time.monotonic()
        while True:
            await sleep_aligned()
            many = len(self._unwritten) >= _WRITE_ENTRIES and not self._problem
            if many or time.monotonic() - written_at >= _WRITE_S:
                await self.write()
                written_at = time.monotonic()

    async def _keep_comparing(self) -> None:
        """Compares the files with the other masters' every hour, or when asked to, with back-off after a failure."""
        retries_s = pauses(1.0, _COMPARE_S)
        while True:
            await sleep_aligned(1.0)
            if time.monotonic() < self._compare_at:
                continue
            self._compare_at = time.monotonic() + _COMPARE_S
            if await self.compare():
                retries_s = pauses(1.0, _COMPARE_S)
            else:
                self._compare_at = min(self._compare_at, time.monotonic() + next(retries_s))

    async def _with_files[T](self, work: Callable[[AuditFiles], T]) -> T:
        """Runs `work` in the audit log's thread, and opens the directory at the first use."""

        def run() -> T:
            self._files = self._files or AuditFiles(self._directory)
            return work(self._files)

        return await asyncio.get_running_loop().run_in_executor(self._thread, run)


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
