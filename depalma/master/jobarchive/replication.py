"""`ReplicatedStore`: how a master gets the archived jobs, curves, history and audit entries that only others have.

Each row has a place, such as a job's id or a time. Neighbouring places form a piece, and pieces form a section. A
master compares the checksums of a peer's sections with its own, then those of the pieces in each section that differs,
and merges the pieces that differ. Only the contents are compared, so it does not matter how long a master was away, or
whether its files were lost or restored (DESIGN.md).
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from msgspec import Struct

from depalma.common.event_loop import sleep_aligned
from depalma.errors import DepalmaError
from depalma.master.jobarchive.peers import Peers, ask

log = logging.getLogger(__name__)

ROWS_PATH = "/internal/rows"
#: An answer ends with the piece that takes it beyond this size.
BYTES_AT_ONCE = 1024 * 1024
#: The pause before a peer is tried again is the time since its first failure, up to this.
_LONGEST_PAUSE_S = 30.0

type Checksums = dict[int, int]  #: by the number of a section or of a piece


class Rows(Protocol):
    """The rows of one store on disk. All methods block."""

    def section_checksums(self) -> Checksums:
        """Returns a checksum for each section that has rows. It may still count rows that were deleted."""

    def piece_checksums(self, section: int) -> Checksums:
        """Returns a checksum for each piece of a section that has rows."""

    def piece(self, number: int) -> bytes:
        """Returns the rows of a piece, for `merge`."""

    def merge(self, pieces: Sequence[bytes]) -> None:
        """Adds another master's rows. Merging them again, or in another order, gives the same."""


class RowsFile(Protocol):
    """Runs work on a store's rows in the one thread that changes them. Only `write` needs room on the disk."""

    path: Path

    async def tidy[T](self, work: Callable[[Rows], T]) -> T: ...
    async def write[T](self, work: Callable[[Rows], T]) -> T: ...


class Question(Struct, frozen=True, forbid_unknown_fields=True):
    """Asks for these `pieces` of a store, or else for the checksums within a `section`, or else of all sections."""

    store: str
    pieces: tuple[int, ...] = ()
    section: int | None = None
    known_total: int = 0  #: the sum of the checksums of all sections, as they were last sent


class Answer(Struct, frozen=True):
    """The first of the pieces that were asked for, or checksums. It has neither if `known_total` is still right."""

    pieces: list[bytes] = []
    checksums: Checksums | None = None


class _Failure(NamedTuple):
    since_s: float
    retry_at_s: float


class ReplicatedStore:
    """A store that completes itself from those of the other masters. Use it on the event loop's thread only."""

    NAME: str  #: in questions and messages
    COMPARE_S: float  #: how often it is compared, besides at the start and after `suspect`

    def __init__(self, file: RowsFile, peers: Peers) -> None:
        self._rows_file = file
        self._peers = peers
        self._is_suspect = True
        self._comparing = asyncio.Lock()
        self._failures: dict[str, _Failure] = {}  #: by peer
        #: by peer: its checksums of sections and this master's, as of the last comparison that was completed
        self._compared: dict[str, tuple[Checksums, Checksums]] = {}

    async def _prepare(self) -> None:
        """Brings the rows on disk up to date before they are compared, on either side."""

    async def _wanted(self, pieces: list[int]) -> list[int]:
        """Returns those of the differing pieces that are worth fetching."""
        return pieces

    async def _after_comparing(self, failed: Collection[str]) -> None:
        """Is called when all that could be fetched is here. The peers in `failed` could not be compared with."""

    def suspect(self) -> None:
        """Has everything compared within a second, since rows may have been missed."""
        self._is_suspect = True

    async def replicate(self) -> None:
        """Compares with the other masters whenever that is due, until cancelled."""
        due_s = 0.0
        while True:
            if self._is_suspect or time.monotonic() >= due_s:
                began_s = time.monotonic()
                async with self._comparing:
                    await self.compare()
                due_s = min([began_s + self.COMPARE_S, *(each.retry_at_s for each in self._failures.values())])
            await sleep_aligned(1.0)

    async def compare(self) -> bool:
        """Fetches what only other masters have, and returns whether that has worked with all of them."""
        if self._is_suspect:
            self._is_suspect, self._failures, self._compared = False, {}, {}
        earlier, self._failures = self._failures, {}
        with suppress(DepalmaError):  # The file is paused, which was logged.
            await self._prepare()
        # One after the other, so that an empty store gets each row once.
        for peer in list(self._peers.peers()):
            failure, began_s = earlier.get(peer), time.monotonic()
            if failure and began_s < failure.retry_at_s:
                self._failures[peer] = failure
            elif not await self._try_to_fetch(peer):
                since_s, now_s = failure.since_s if failure else began_s, time.monotonic()
                self._failures[peer] = _Failure(since_s, now_s + min(now_s - since_s, _LONGEST_PAUSE_S))
        if not self._is_suspect:
            await self._after_comparing(self._failures)
        return not self._failures

    async def answer(self, question: Question) -> Answer:
        """Answers another master. Errors: ArchivePaused, OSError."""
        section = question.section
        if question.pieces:
            return Answer(await self._rows_file.tidy(lambda rows: _first_pieces(rows, question.pieces)))
        if section is not None:
            return Answer(checksums=await self._checksums(lambda rows: rows.piece_checksums(section)))
        await self._prepare()
        checksums = await self._checksums(lambda rows: rows.section_checksums())
        return Answer() if sum(checksums.values()) == question.known_total else Answer(checksums=checksums)

    async def _try_to_fetch(self, peer: str) -> bool:
        """Returns whether all was fetched from a peer. No failure stops the master."""
        try:
            await self._fetch(peer)
        except (DepalmaError, OSError) as error:
            log.debug("the %s cannot be completed from master %s: %s", self.NAME, peer, error)
        # All masters have the same rows, so one that cannot be stored would otherwise stop them all.
        except Exception:
            log.exception("the %s cannot be completed from master %s", self.NAME, peer)
        else:
            return True
        return False

    async def _fetch(self, peer: str) -> None:
        """Merges the pieces that differ at a peer, and are wanted."""
        own = await self._checksums(lambda rows: rows.section_checksums())
        their_last, own_last = self._compared.get(peer, ({}, {}))
        answer = await self._ask(peer, Question(self.NAME, known_total=sum(their_last.values())))
        theirs = their_last if answer.checksums is None else answer.checksums
        for section in _differing(theirs, own):
            # A section may differ for good, as when the masters have deleted different rows.
            if theirs[section] != their_last.get(section) or own.get(section) != own_last.get(section):
                await self._fetch_section(peer, section)
        self._compared[peer] = theirs, own

    async def _fetch_section(self, peer: str, section: int) -> None:
        answer = await self._ask(peer, Question(self.NAME, section=section))
        own = await self._checksums(lambda rows: rows.piece_checksums(section))
        wanted = await self._wanted(_differing(answer.checksums or {}, own))
        while wanted:
            pieces = (await self._ask(peer, Question(self.NAME, tuple(wanted)))).pieces
            await self._rows_file.write(partial(_merge, pieces))
            del wanted[: len(pieces)]

    async def _ask(self, peer: str, question: Question) -> Answer:
        answer = await ask(self._peers, peer, ROWS_PATH, question, Answer)
        if answer is None:
            raise DepalmaError("it does not answer")
        return answer

    async def _checksums(self, work: Callable[[Rows], Checksums]) -> Checksums:
        """Returns checksums, without creating the file of a store that has never had a row."""
        return await self._rows_file.tidy(work) if self._rows_file.path.exists() else {}


def _differing(theirs: Checksums, own: Checksums) -> list[int]:
    return sorted(number for number, checksum in theirs.items() if own.get(number) != checksum)


def _merge(pieces: Sequence[bytes], rows: Rows) -> None:
    rows.merge(pieces)


def _first_pieces(rows: Rows, numbers: Sequence[int]) -> list[bytes]:
    """Returns as many of the pieces as fit into one answer, and at least one."""
    pieces, size_bytes = [], 0
    for number in numbers:
        pieces.append(rows.piece(number))
        size_bytes += len(pieces[-1])
        if size_bytes >= BYTES_AT_ONCE:
            break
    return pieces
