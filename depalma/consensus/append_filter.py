"""Decides which entries of an AppendEntries a follower appends: only a conflict truncates the log (Raft's own rule).

PySyncObj's follower deletes everything after `prev_index` on each append, even matching entries, so that a crash before
they arrive again loses acknowledged entries. The engine passes on only what this filter leaves.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from depalma.consensus.errors import InvariantBroken
from depalma.consensus.log import Entry, Log


class AppendAccepted(Struct, frozen=True):
    """Append `entries` after `prev_index` and truncate what follows it. Without entries, truncate nothing."""

    prev_index: int
    prev_term: int
    entries: list[Entry]
    #: up to here the log equals the leader's; later entries may differ
    matched: int


class AppendRefused(Struct, frozen=True):
    """The entry at `prev_index` is missing or has another term; the leader should continue at `hint`."""

    prev_index: int
    hint: int


def filter_append(
    log: Log, commit_index: int, prev_index: int, prev_term: int, entries: Sequence[tuple[int, bytes]]
) -> AppendAccepted | AppendRefused:
    """Compare the leader's entries (term, command) after `prev_index` with the log.

    Raises InvariantBroken if the leader contradicts a committed entry.
    """
    if prev_index < log.base_index:
        # Entries up to the base are committed, so every leader of this or a later term has them.
        entries = entries[log.base_index - prev_index :]
        prev_index, prev_term = log.base_index, log.base_term
    if prev_index > log.last_index:
        return AppendRefused(prev_index, log.last_index + 1)
    if log.term_at(prev_index) != prev_term:
        _check_uncommitted(prev_index, commit_index)
        return AppendRefused(prev_index, max(commit_index + 1, log.first_index_of_term(prev_index)))
    matched = prev_index
    for term, _ in entries:
        if matched == log.last_index or log.term_at(matched + 1) != term:
            break
        matched += 1
    new = entries[matched - prev_index :]
    if not new:
        return AppendAccepted(log.last_index, log.last_term, [], matched)
    if matched < log.last_index:
        _check_uncommitted(matched + 1, commit_index)
    appended = [(command, matched + i, term) for i, (term, command) in enumerate(new, 1)]
    return AppendAccepted(matched, log.term_at(matched), appended, matched + len(new))


def _check_uncommitted(index: int, commit_index: int) -> None:
    """Raise InvariantBroken if the entry that a leader contradicts is committed, which Raft rules out."""
    if index <= commit_index:
        raise InvariantBroken(
            f"a leader contradicts entry {index}, but everything up to {commit_index} is committed: "
            "some replica has lost acknowledged entries"
        )
