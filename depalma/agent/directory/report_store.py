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
    """Writes reports to the journal, and frees the disk's reserve if that fails.

    Reports that still cannot be written go to `tell_monitor`: the monitor holds them in memory, and delivers them if
    the agent dies.
    """

    def __init__(self, journal: ReportJournal, reserve: Ballast, tell_monitor: Callable[[list[bytes]], None]) -> None:
        self._journal = journal
        self.load, self.close = journal.load, journal.close
        self._reserve = reserve
        self._tell_monitor = tell_monitor
        self._unwritten: list[bytes] = []

    def keep(self, reports: tuple[Report, ...]) -> None:
        """Stores reports in the journal until they are committed; on a full disk, in the monitor's memory."""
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
        """Notes that only the reports in `left` are uncommitted, and retries writing those that are only in memory."""
        with contextlib.suppress(OSError):  # A stale journal is harmless: masters refuse a repeated report.
            self._journal.committed(left)
        if self._unwritten:
            try:
                if left:
                    self._journal.keep(left)
            except OSError:
                return
            self._unwritten = []
            self._tell_monitor([])
