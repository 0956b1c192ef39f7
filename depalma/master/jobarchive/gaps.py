"""Finds jobs that are missing in this master's archive, and fetches them from the others. Job ids are consecutive, so a
missing one is noticed."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import partial

from depalma.master.jobarchive.database import Database
from depalma.master.jobarchive.files import ArchiveFile
from depalma.master.jobarchive.peers import RANGES_AT_ONCE, Peers, records_of
from depalma.master.jobarchive.ranges import Range, count, shown, without
from depalma.master.jobarchive.record import Record
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.snapshot.new_cluster import were_skipped

log = logging.getLogger(__name__)

#: Peers are asked again for missing jobs after this long: if one did not answer, and if none has them.
_ASK_AGAIN_S = 30.0
_LOOK_AGAIN_S = 3600.0


class Gaps:
    """The missing jobs of one archive; searched at the start, and whenever jobs may have been missed."""

    def __init__(self, file: ArchiveFile[Database], peers: Peers, state: Callable[[], ClusterState]) -> None:
        self.missing: list[Range] = []  #: jobs that no reachable master has
        self._file = file
        self._peers = peers
        self._state = state
        self._checked: ClusterState | None = None  #: the state without gaps; restoring a snapshot makes a new object
        self._not_before_s = 0.0

    @property
    def due(self) -> bool:
        """Whether it is time to search for gaps."""
        return self._state() is not self._checked and time.monotonic() >= self._not_before_s

    def suspect(self) -> None:
        """Makes the next round search again, as jobs may have been missed."""
        self._checked, self._not_before_s = None, 0.0

    def nothing_missing(self) -> None:
        """Notes that there are no gaps, as the state still has every job."""
        self._checked = self._state()

    async def fill(self) -> None:
        """Finds the jobs that are in neither the state nor the file, and fetches them from the other masters.

        They go missing if this master was down when they were forgotten, or if its file is new.

        Errors: ArchivePaused.
        """
        state = self._state()
        live, last = list(state.jobs), state.next_job - 1

        def look(database: Database) -> list[Range]:
            first = database.dropped().job + 1
            return without(database.gaps(first, last), live) if first <= last else []

        missing = await self._file.tidy(look)
        before, silent = count(missing), False
        for peer in list(self._peers.peers()):
            missing, answered = await self._fetch(peer, missing)
            silent = silent or not answered
        if count(missing) < before:
            log.info("%d finished jobs were fetched from the archives of other masters", before - count(missing))
        if not missing:
            self._checked = state
        # Peers are asked for the ids that a restore has skipped too, since real jobs may lie just before these.
        missing = [gap for gap in missing if not were_skipped(*gap)]
        if missing and missing != self.missing and not silent:
            log.warning("%d finished jobs are in no archive: ids %s", count(missing), shown(missing))
        self.missing = missing
        self._not_before_s = time.monotonic() + (_ASK_AGAIN_S if silent else _LOOK_AGAIN_S)

    async def _fetch(self, peer: str, missing: list[Range]) -> tuple[list[Range], bool]:
        """Copies the missing jobs that one other master has into this archive.

        Returns the ranges of ids that are still missing, and whether that master has answered.
        """
        left: list[Range] = []
        for start in range(0, len(missing), RANGES_AT_ONCE):
            some = missing[start : start + RANGES_AT_ONCE]
            while some:
                found = await records_of(self._peers, peer, some)
                if found is None:
                    return [*left, *some, *missing[start + RANGES_AT_ONCE :]], False
                rest = without(some, sorted(each.id for each in found))
                if rest == some:
                    break  # the peer has none of these
                await self._file.write(partial(_write_into, found))
                some = rest
            left += some
        return left, True


def _write_into(found: list[Record], database: Database) -> None:
    database.write(found)
