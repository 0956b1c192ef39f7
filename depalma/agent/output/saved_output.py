"""Reads what an attempt has written: stdout, stderr, or both as one stream in the order of writing.

The stream of both is never stored. It is a path from one `Position` to the next, and each step gives first the bytes of
stderr, then those of stdout. The positions are the turns of `agent/monitor/output_order.py`, followed by the ends of
the files. It only ever grows at its end, so its offsets can be followed like those of a file.
"""

from __future__ import annotations

import time
from bisect import bisect_right
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from depalma.agent.directory.agent_directory import read_slice
from depalma.agent.monitor.output_limit import gap_in
from depalma.agent.monitor.output_order import ENDING, MAX_TURNS, TURN
from depalma.model import AttemptRef
from depalma.model.output import lines as output_lines

_TURNS_AT_ONCE = 4096
#: Line feeds are counted in blocks of this size, and each block only once.
_BLOCK_BYTES = 1024 * 1024
#: Beyond this offset the first count would take seconds, so lines have no numbers there.
_MAX_COUNTED_BYTES = 1024 * _BLOCK_BYTES
#: A piece fits the processor's cache.
_PIECE_BYTES = 256 * 1024
#: A search tells after this time how far it came.
_SEARCH_S = 0.1


class Position(NamedTuple):
    """A place in the stream of both: how many bytes of each stream come before it."""

    stdout: int
    stderr: int

    @property
    def offset(self) -> int:
        return self.stdout + self.stderr

    def at_most(self, other: Position) -> Position:
        return Position(min(self.stdout, other.stdout), min(self.stderr, other.stderr))

    def at_least(self, other: Position) -> Position:
        return Position(max(self.stdout, other.stdout), max(self.stderr, other.stderr))


class Piece(NamedTuple):
    """Some bytes of a stream."""

    data: bytes
    #: The lengths of its stretches. They are from stderr and stdout by turns, stderr first, and may be empty.
    runs: tuple[int, ...]


_START = Position(0, 0)


class SavedOutput:
    """One stream of an attempt, as it was when this object was made. Errors of all methods: OSError.

    `stem` is the path of the files without their ending. Only the first `stable_bytes` of each file stay where they are
    whatever the task still writes (see `output_limit.py`), so the rest is withheld while it is `running`.
    """

    def __init__(self, stem: Path, stream: str, stable_bytes: int, *, running: bool) -> None:
        self._stdout = Path(f"{stem}.out")
        self._stderr = Path(f"{stem}.err")
        self._order = Path(f"{stem}{ENDING}")
        # A turn is noted before its bytes are written. Looking in this order, we see no bytes without their turn.
        stdout_bytes = 0 if stream == "stderr" else _size(self._stdout)
        stderr_bytes = 0 if stream == "stdout" else _size(self._stderr)
        self._turns = min(MAX_TURNS, _size(self._order) // TURN.size) if stream == "both" else 0
        end = Position(stdout_bytes, stderr_bytes)
        if running and self._turns:
            last_turn = next(self._read_turns(self._turns - 1, 1), _START)
            # Once no more turns are noted, the order of what follows is settled only by the attempt's end.
            end = last_turn if self._turns == MAX_TURNS else end.at_least(last_turn)
        self._stable_end = end.at_most(Position(stable_bytes, stable_bytes))
        self._ends = [self._stable_end]
        if not running:
            # The end of stderr comes last, since it tells why a task failed.
            self._ends += [Position(end.stdout, self._stable_end.stderr), end]
        self.size_bytes = self._ends[-1].offset

    def read(self, offset: int, limit_bytes: int) -> Piece:
        """Returns up to `limit_bytes` from `offset` on."""
        start = self._position_at(offset)
        stop = self._position_at(offset + limit_bytes).at_least(start)
        stdout = _read(self._stdout, start.stdout, min(limit_bytes, stop.stdout - start.stdout))
        stderr = _read(self._stderr, start.stderr, min(limit_bytes, stop.stderr - start.stderr))
        stretches = []
        here = start
        # Every turn brings at least one byte, unless it lies beyond the stable part of the files.
        for position in self._positions_from(self._turns_up_to(offset), most_turns=limit_bytes):
            there = position.at_most(stop).at_least(here)
            if there != here:
                stretches.append(stderr[here.stderr - start.stderr : there.stderr - start.stderr])
                stretches.append(stdout[here.stdout - start.stdout : there.stdout - start.stdout])
            here = there
            if here == stop:
                break
        return Piece(b"".join(stretches), tuple(map(len, stretches)))

    def gap(self) -> tuple[int, int] | None:
        """Returns the offset after the last place where output was cut for its size, and all the missing bytes."""
        end = self._ends[-1]
        of_stdout = gap_in(str(self._stdout)) if end.stdout else None
        of_stderr = gap_in(str(self._stderr)) if end.stderr else None
        if of_stderr:
            return end.stdout + of_stderr[0], of_stderr[1] + (of_stdout[1] if of_stdout else 0)
        return (self._stable_end.stderr + of_stdout[0], of_stdout[1]) if of_stdout else None

    def lines_before(self, offset: int, attempt: AttemptRef) -> int | None:
        """Returns the number of line feeds before `offset`, or None if that is too far to count."""
        if offset > _MAX_COUNTED_BYTES:
            return None
        position = self._position_at(offset)
        return _line_feeds(attempt, self._stdout, position.stdout) + _line_feeds(attempt, self._stderr, position.stderr)

    def _position_at(self, offset: int) -> Position:
        """Translates an offset in the merged stream into the offsets in stdout and stderr."""
        here = _START
        for position in self._positions_from(max(0, self._turns_up_to(offset) - 1), most_turns=2):
            there = position.at_least(here)
            if there.offset > offset:
                stderr_bytes = min(there.stderr, offset - here.stdout)
                return Position(offset - stderr_bytes, stderr_bytes)
            here = there
        return here

    def _turns_up_to(self, offset: int) -> int:
        """Returns how many turns (switches from stdout to stderr) lie at or before an offset of the merged stream."""
        return bisect_right(range(self._turns), offset, key=lambda turn: next(self._positions_from(turn, 1)).offset)

    def _positions_from(self, first_turn: int, most_turns: int) -> Iterator[Position]:
        """Yields some turns, and then the ends of the files. A task can forge turns, so they may be out of order."""
        stop_turn = min(self._turns, first_turn + most_turns)
        for first in range(first_turn, stop_turn, _TURNS_AT_ONCE):
            for turn in self._read_turns(first, min(_TURNS_AT_ONCE, stop_turn - first)):
                yield turn.at_most(self._stable_end)
        yield from self._ends

    def _read_turns(self, first: int, count: int) -> Iterator[Position]:
        """Reads `count` turns from the order file: the sizes of both streams whenever stderr followed stdout."""
        records = _read(self._order, first * TURN.size, count * TURN.size)
        whole_records = records[: len(records) - len(records) % TURN.size]
        return map(Position._make, TURN.iter_unpack(whole_records))


def _size(path: Path) -> int:
    return read_slice(path, 0, 0)[1]


def _read(path: Path, offset: int, size_bytes: int) -> bytes:
    return read_slice(path, offset, size_bytes)[0] if size_bytes else b""


def _line_feeds(attempt: AttemptRef, path: Path, size_bytes: int) -> int:
    """Counts the line feeds in the first `size_bytes` of an output file. The counts of whole blocks are cached."""
    blocks, rest_bytes = divmod(size_bytes, _BLOCK_BYTES)
    in_blocks = sum(_line_feeds_in_block(attempt, path, block) for block in range(blocks))
    return in_blocks + _read(path, blocks * _BLOCK_BYTES, rest_bytes).count(b"\n")


@lru_cache(maxsize=4096)
def _line_feeds_in_block(attempt: AttemptRef, path: Path, block: int) -> int:
    """Counts the line feeds in one block of an output file, with a cache.

    `attempt` is only part of the cache's key, because one attempt after another writes to a slot's path.
    """
    return _read(path, block * _BLOCK_BYTES, _BLOCK_BYTES).count(b"\n")


def search_output(output: SavedOutput, offset: int, wanted: output_lines.Search) -> tuple[list[tuple[int, str]], int]:
    """Returns the next matching lines, and the offset at which to go on.

    It stops after `_SEARCH_S`. Errors: OSError.
    """
    text, case, most = wanted
    hits: list[tuple[int, str]] = []
    deadline = time.monotonic() + _SEARCH_S
    while True:
        data = output.read(offset, _PIECE_BYTES).data
        last = len(data) < _PIECE_BYTES
        found, offset = output_lines.search(data, offset, (text, case, most - len(hits)), last=last)
        hits += found
        if last or len(hits) >= most or time.monotonic() > deadline:
            return hits, offset
