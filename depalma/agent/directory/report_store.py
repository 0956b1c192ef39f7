"""Keeps reports beyond the death of the agent, also when its disk is full or read-only."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable

import msgspec

from depalma.agent.directory.agent_directory import ReportJournal
from depalma.agent.directory.disk_space import Ballast
from depalma.model import Report

log = logging.getLogger(__name__)


class ReportStore:
    """Writes to the journal, if need be in the space of the reserve. `tell_monitor` takes all records that are not on
    disk even so: the monitor delivers them if the agent dies."""

    def __init__(self, journal: ReportJournal, reserve: Ballast, tell_monitor: Callable[[list[bytes]], None]) -> None:
        self._journal = journal
        self.load, self.close = journal.load, journal.close
        self._reserve = reserve
        self._tell_monitor = tell_monitor
        self._unwritten: list[bytes] = []

    def keep(self, reports: tuple[Report, ...]) -> None:
        """Keeps reports until `committed` leaves them out."""
        try:
            self._journal.keep(reports)
        except OSError:
            self._reserve.release()
            try:
                self._journal.keep(reports)
            except OSError as error:
                if not self._unwritten:
                    log.error("reports are kept in memory only: %s", error)
                self._unwritten.append(msgspec.msgpack.encode(reports))
                self._tell_monitor(self._unwritten)

    def committed(self, left: tuple[Report, ...]) -> None:
        """Notes that only `left` are still needed, and writes them if that is possible again."""
        with contextlib.suppress(OSError):  # masters refuse a report that comes again
            self._journal.committed(left)
        if self._unwritten:
            try:
                if left:
                    self._journal.keep(left)
            except OSError:
                return
            self._unwritten = []
            self._tell_monitor([])
