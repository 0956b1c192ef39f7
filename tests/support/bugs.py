"""Known bugs to plant into simulated replicas; a simulation that cannot find them proves nothing.

PySyncObj 0.3.17 has each of them, or a careless change of ours would cause it.
"""

from __future__ import annotations

from collections.abc import Sequence

from depalma.consensus.append_filter import AppendAccepted, AppendRefused, filter_append
from depalma.consensus.core import Core
from depalma.consensus.disk import AppendFile
from depalma.consensus.engine import Engine
from depalma.consensus.journal import Journal, Record, VoteRecord
from depalma.consensus.log import Log
from depalma.consensus.reads import Reads
from depalma.consensus.settings import Callback
from depalma.consensus.snapshot import Snapshot


def _truncate_always(
    log: Log, commit_index: int, prev_index: int, prev_term: int, entries: Sequence[tuple[int, bytes]]
) -> AppendAccepted | AppendRefused:
    """The library's own rule: truncate everything after `prev_index`, even matching entries."""
    found = filter_append(log, log.base_index, prev_index, prev_term, entries)
    if isinstance(found, AppendRefused) or prev_index < log.base_index:
        return found
    everything = [(command, prev_index + i, term) for i, (term, command) in enumerate(entries, 1)]
    return AppendAccepted(prev_index, prev_term, everything, prev_index + len(entries))


class _TruncatingEngine(Engine):
    filter_append = staticmethod(_truncate_always)


class TruncatesAlways(Core):
    """A follower truncates matching entries, as PySyncObj does."""

    engine_class = _TruncatingEngine


class _ForgetfulJournal(Journal):
    def flush(self) -> None:
        self._pending = [record for record in self._pending if not isinstance(record, VoteRecord)]
        super().flush()


class ForgetsVote(Core):
    """A vote is sent without having been stored."""

    journal_class = _ForgetfulJournal


class ClearsJournal(Core):
    """A snapshot found at the start clears the journal, including newer entries."""

    def reconcile(self, snapshot: Snapshot) -> None:
        self.journal.reset(snapshot.index, snapshot.term)


class _Unsynced:
    def __init__(self, file: AppendFile) -> None:
        self._file = file

    def write(self, data: bytes) -> None:
        self._file.write(data)

    def reserve(self, size: int) -> None:
        self._file.reserve(size)

    def sync(self) -> None:
        pass

    def close(self) -> None:
        self._file.close()


class _UnsyncedJournal(Journal):
    def _write_group(self, file: AppendFile, records: list[Record]) -> None:
        super()._write_group(_Unsynced(file), records)


class SkipsSync(Core):
    """Messages are sent after the journal was written but not synced."""

    journal_class = _UnsyncedJournal


class _OverreachingJournal(Journal):
    def _write_group(self, file: AppendFile, records: list[Record]) -> None:
        super()._write_group(file, records)
        file.reserve(self._reserve_bytes)


class ReservesPastSegment(Core):
    """Space is reserved beyond the end of a segment, so that zeros stay between it and the next one."""

    journal_class = _OverreachingJournal


class AcknowledgesEarly(Core):
    """Followers, like the leader, send before they write."""

    def may_send_before_flush(self) -> bool:
        return self.journal.only_commands_pending


class _Lease(Reads):
    """Answers reads without a new round as long as followers stick to the leader after the last one."""

    def __init__(self, core: Core) -> None:
        super().__init__(core.engine)
        self._core = core
        self._asked_at = self._lease_until = float("-inf")
        self._lease_term = 0

    def ask(self, callback: Callback) -> None:
        if self._core.leads_term == self._lease_term and self._core._clock.monotonic() < self._lease_until:
            self._confirmed.append((self._engine.commit_index, [callback]))
            self.count += 1
        else:
            super().ask(callback)

    def start_round(self) -> None:
        if self._round is None:
            self._asked_at = self._core._clock.monotonic()
        super().start_round()

    def finished(self) -> list[Callback]:
        if self._round is not None and self._engine.answered_round >= self._round[0]:
            self._lease_until = self._asked_at + self._core._settings.election_s[0]
            self._lease_term = self._engine.term
        return super().finished()


class LeaseReads(Core):
    """A leader relies on its own clock to answer reads without a round of messages."""

    def open(self) -> None:
        super().open()
        self._reads = _Lease(self)


class _TrustingJournal(Journal):
    joined = property(lambda self: True, lambda self, value: None)


class IgnoresJoined(Core):
    """A replica whose disk was replaced votes as if it had lost nothing."""

    journal_class = _TrustingJournal


BUGS: dict[str, type[Core]] = {
    "no-sync": SkipsSync,
    "acknowledged-before-sync": AcknowledgesEarly,
    "reserved-past-segment": ReservesPastSegment,
    "truncate-always": TruncatesAlways,
    "vote-not-stored": ForgetsVote,
    "snapshot-clears-journal": ClearsJournal,
    "lease-read": LeaseReads,
    "joined-ignored": IgnoresJoined,
}
