"""Applies the code log on this host, in order.

An entry is applied when its tree is complete, its environment is installed and, if it is a command, it has run. One
that fails is reported with the reason and tried again; later entries wait for it, until a rollback withdraws it.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable
from pathlib import Path

from msgspec import Struct

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.code.code_directory import CodeDirectory
from depalma.agent.code.environments import CommandFailed, Environments
from depalma.agent.host_commands import Interrupted
from depalma.errors import ArchiveError, DepalmaError
from depalma.model.software.code_tree import (
    ARCHIVE_KINDS,
    COMMAND,
    EMPTY,
    CodeEntry,
    code_tree_at,
    withdrawals,
)

log = logging.getLogger(__name__)

#: Masters keep the signatures of so many entries.
_ACKNOWLEDGED_AT_ONCE = 1000
#: After so long a missing blob is reported; a transfer may take longer.
_FETCH_FOR_S = 10.0
#: The newest trees stay although nothing uses them.
CACHED_CODE_TREES = 10


class EntryApplied(Struct, frozen=True):
    """An entry that was applied, with the digest of its tree; for a command also how it ended."""

    index: int
    tree_digest: str
    exit_code: int | None = None
    output: str = ""


class EntryFailed(DepalmaError):
    """An entry cannot be applied now."""

    def __init__(self, index: int, cause: Exception) -> None:
        super().__init__(f"entry {index}: {str(cause) or type(cause).__name__}")
        self.index, self.cause = index, cause


class CodeLogReplay:
    """Applies entries to the code directory, one change after the other."""

    def __init__(self, directory: CodeDirectory, blobs: BlobTransfer, environments: Environments) -> None:
        self.directory = directory
        self.environments = environments
        self._blobs = blobs
        self._applying = asyncio.Lock()
        self._lock = asyncio.Lock()  #: of the files; not held during installations and commands
        self._coming: dict[int, CodeEntry] = {}  #: entries that have arrived and are not applied yet, by index
        self._again: set[int] = set()  #: the indices of applied entries that are to be acknowledged once more
        #: the host-wide command that has failed, until a user asks for a retry
        self._failed: CommandFailed | None = None
        self._one_by_one = False  #: set after a batch has failed, to find the entry that fails
        #: the last entry that is being applied, and the scope that ends this work if the entry is withdrawn
        self._at_work: tuple[int, asyncio.Timeout] | None = None
        self._resets = 0
        self._advanced = asyncio.Event()  #: set, and then replaced, whenever entries have been applied

    def take(self, entries: tuple[CodeEntry, ...], *, again: bool) -> str:
        """Queues entries for `apply`. Those that were applied before are to be acknowledged once more.

        Returns how the entries contradict the log on this host; empty if they do not. With `again`, a host-wide command
        or an installation that has failed may be retried.
        """
        if again:
            self._failed = None
            self.environments.try_again()
        for entry in entries:
            if entry.index > self.directory.index:
                self._one_by_one &= entry.index in self._coming  # A new entry may replace the one that fails.
                self._coming[entry.index] = entry
            elif self.directory.entries[entry.index - 1] != entry:
                return f"entry {entry.index} of the code log is another one here"
            else:
                self._again.add(entry.index)
        if self._at_work is not None and self._at_work[0] in self._withdrawn():
            self._at_work[1].reschedule(0)
            self._at_work = None
        return ""

    def _withdrawn(self) -> dict[int, int]:
        """Returns the queued entries that a rollback has withdrawn."""
        return withdrawals(self._coming[index] for index in sorted(self._coming))

    async def apply(self) -> list[EntryApplied]:
        """Applies the next entries, as many as go together, and returns them; none if there are none.

        Errors: EntryFailed, CommandFailed, ValueError for a gap in the numbers. Then nothing has changed, and the next
        call tries the entries again, with those that have come since.
        """
        async with self._applying:
            again, self._again = self._again, set()
            again -= withdrawals(self.directory.entries).keys() if again else set()  # They may have been skipped.
            known = sorted(index for index in again if index <= self.directory.index)[-_ACKNOWLEDGED_AT_ONCE:]
            if known:
                digests = await self._digests(known[0], known[-1])
                return [EntryApplied(index, digests[index]) for index in known]
            while fresh := self._next():
                try:
                    if reached := await self._apply(fresh):
                        return reached
                    # The log was reset meanwhile, or the entry withdrawn: other entries are next now.
                except (CommandFailed, Interrupted):
                    raise
                except (DepalmaError, OSError, TimeoutError):
                    if len(fresh) == 1:
                        raise
                    self._one_by_one = True  # to apply those before the failing one, and to know which that is
            return []

    def _next(self) -> list[CodeEntry]:
        """Returns the entries to apply next: one command, or all entries up to the next command; none withdrawn."""
        have = self.directory.index
        for index in [index for index in self._coming if index <= have]:
            del self._coming[index]
        if not self._coming:
            self._one_by_one = False
            return []
        indices, withdrawn = (
            itertools.takewhile(self._coming.__contains__, itertools.count(have + 1)),
            self._withdrawn(),
        )
        fresh = [self._coming[index] for index in indices if index not in withdrawn]
        if not fresh:
            if all(entry.is_rollback or entry.index in withdrawn for entry in self._coming.values()):
                return []  # The leader sends rollbacks ahead, and the entries before them follow.
            raise ValueError(f"the code log has a gap after {have}")
        if fresh[0].kind == COMMAND or self._one_by_one:
            return fresh[:1]
        return list(itertools.takewhile(lambda entry: entry.kind != COMMAND, fresh))

    async def _apply(self, fresh: list[CodeEntry]) -> list[EntryApplied]:
        """Builds the tree after the `fresh` entries, runs a host-wide command, and appends them to this host's log.

        The withdrawn entries among them are only appended. Returns the entries to acknowledge, or nothing if the log
        was reset or the last entry withdrawn meanwhile.
        """
        resets, index = self._resets, fresh[-1].index
        appended = [self._coming[each] for each in range(self.directory.index + 1, index + 1)]
        for entry in appended:
            problem = _entry_problem(entry)
            if problem:
                raise EntryFailed(entry.index, ArchiveError(problem))
        scope = asyncio.timeout(None)
        try:
            async with scope:
                self._at_work = index, scope
                await self._ready(self.directory.entries + appended, index)
                code, output = await self._run(fresh[0]) if fresh[0].kind == COMMAND else (None, "")
        except (CommandFailed, Interrupted):
            raise
        except (DepalmaError, OSError, TimeoutError) as error:
            if scope.expired():
                return []
            raise EntryFailed(index, error) from error
        finally:
            self._at_work = None
        async with self._lock:
            if self._resets != resets:
                return []
            await asyncio.get_running_loop().run_in_executor(None, self.directory.append, appended)
        self._advanced.set()
        self._advanced = asyncio.Event()
        latest = fresh[-_ACKNOWLEDGED_AT_ONCE:]
        digests = await self._digests(latest[0].index, latest[-1].index)
        return [EntryApplied(entry.index, digests[entry.index], code, output) for entry in latest]

    async def _digests(self, first: int, last: int) -> dict[int, str]:
        return await asyncio.get_running_loop().run_in_executor(None, self.directory.digests, first, last)

    async def _run(self, entry: CodeEntry) -> tuple[int, str]:
        """Runs a host-wide command. After a failure, it raises the same error again until a user asks for a retry."""
        if self._failed is not None and self._failed.index == entry.index:
            raise self._failed
        try:
            return await self.environments.run_command(entry, self.environment_of(entry.index - 1))
        except CommandFailed as error:
            self._failed = error
            raise

    def environment_of(self, index: int) -> Path | None:
        """Returns the virtual environment at an index of this host's log; None if there are no requirements."""
        return self.environments.path(code_tree_at(self.directory.entries, index))

    def drop_coming(self) -> None:
        """Forgets entries that were taken and not applied."""
        self._coming.clear()
        self._again.clear()

    async def reset(self) -> None:
        """Removes the log of this host. Archives stay: they are named by their content."""
        self._resets += 1
        self._failed = None
        async with self._lock:
            await asyncio.get_running_loop().run_in_executor(None, self.directory.reset)

    async def have(self, index: int, for_s: float) -> str:
        """Waits until the log has reached `index`, completes its tree and environment, and returns the tree's digest.

        Errors: TimeoutError, BlobUnavailable, ArchiveError, EnvironmentFailed.
        """
        async with asyncio.timeout(for_s):
            while self.directory.index < index:
                await self._advanced.wait()
        await self._ready(self.directory.entries, index)
        return self.directory.digest(index)

    async def _ready(self, entries: list[CodeEntry], index: int) -> None:
        """Completes and checks the tree at an index, and installs its environment."""
        tree = code_tree_at(entries, index)
        async with self._lock:
            await self._complete(tree)
            await asyncio.get_running_loop().run_in_executor(None, self.directory.build, index, tree)
        await self.environments.have(tree)

    async def repair(self, indices: frozenset[int]) -> frozenset[int]:
        """Restores changed files of trees; returns the trees that had some.

        Errors: BlobUnavailable, ArchiveError, OSError.
        """
        broken: set[int] = set()
        for index in sorted(indices):
            tree = code_tree_at(self.directory.entries, index)
            async with self._lock:
                if index > self.directory.index:
                    continue
                if await self._complete(tree) or not self.directory.is_built(index, tree):
                    broken.add(index)
                    await asyncio.get_running_loop().run_in_executor(None, self.directory.build, index, tree)
        return frozenset(broken)

    async def evict(self, in_use: Callable[[], frozenset[int]], on_evicted: Callable[[int], None]) -> None:
        """Removes old trees that nothing uses; `have` builds them again. Errors: OSError."""
        async with self._lock:
            old = set(sorted(self.directory.built())[:-CACHED_CODE_TREES]) - in_use()
            if old and not self._applying.locked():  # the tree of an entry that is being applied is not in the log yet
                for index in old:
                    on_evicted(index)  # first, so that a task that comes meanwhile waits for the lock
                await asyncio.to_thread(self.directory.remove, old)

    async def _complete(self, tree: dict[str, CodeEntry]) -> bool:
        """Fetches the archives of a tree that are missing or were changed; returns whether there were any."""
        loop = asyncio.get_running_loop()
        touched = False
        for digest, blob in sorted({(entry.digest, entry.blob) for entry in tree.values()}):
            if await loop.run_in_executor(None, self.directory.is_sound, digest):
                continue
            touched = True
            archive = self.directory.root / f"archive-{digest}"
            try:
                await self._blobs.fetch(blob, archive, for_s=_FETCH_FOR_S)
                await loop.run_in_executor(None, self.directory.add, archive, digest)
            finally:
                archive.unlink(missing_ok=True)
        return touched


def _entry_problem(entry: CodeEntry) -> str:
    """Returns why an entry is malformed; empty if it is not.

    The masters check the same, but the agent builds paths from names and digests, so it checks again.
    """
    if entry.rollback_of and not 0 < entry.rollback_of < entry.index:
        return f"it rolls back to {entry.rollback_of}, which is not before it"
    if entry.kind == EMPTY:
        return ""
    if entry.kind == COMMAND:
        return "" if entry.argv and entry.argv[0] else "a command without a word"
    for digest in filter(None, (entry.digest, entry.requirements, *(entry.lock.blobs if entry.lock else ()))):
        if len(digest) != 64 or not set(digest) <= set("0123456789abcdef"):
            return "its digest is not a SHA-256"
    if entry.kind not in ARCHIVE_KINDS:
        return f"unknown kind {entry.kind!r}: this agent is too old"
    if not entry.name or "/" in entry.name or "\0" in entry.name or entry.name.startswith("."):
        return f"its name {entry.name!r} is not a plain file name"
    if not entry.digest:
        return "it has no digest"
    return ""
