"""Turns the output of tasks into the lines that their caller sees: marked by task, with repeats folded. No I/O."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import NamedTuple

#: After a line was shown, its repeats are only counted for this long.
FOLD_S = 5.0
#: The task that printed a line first may print it so often: tables and matrices have equal rows.
OWN_REPEATS = 10
_LONGEST_LINE_BYTES = 65_536
_MOST_REMEMBERED = 10_000


class Line(NamedTuple):
    """A line of a task's output, without its line break."""

    stream: str  #: `stdout` or `stderr`
    text: str


class LineSplitter:
    """Cuts one stream of one task into lines, however its bytes arrive."""

    def __init__(self) -> None:
        self.offset = 0  #: how much of the stream was read
        self._unfinished = b""

    def feed(self, data: bytes, *, is_last: bool) -> list[str]:
        """Takes the next bytes of the stream, and returns the lines that they complete."""
        *lines, self._unfinished = (self._unfinished + data).split(b"\n")
        if self._unfinished and (is_last or len(self._unfinished) > _LONGEST_LINE_BYTES):
            lines.append(self._unfinished)
            self._unfinished = b""
        # Of a line that a progress bar has written over and over, a terminal would show only the last version.
        return [line.rstrip(b"\r").rpartition(b"\r")[2].decode(errors="replace") for line in lines]


@dataclass
class _Repeats:
    first_task: str
    first_at: float
    shown: int = 0
    folded: int = 0


class RepeatFilter:
    """Folds lines that several tasks print alike: the first is shown, and its repeats are counted."""

    def __init__(self) -> None:
        self._recent: OrderedDict[Line, _Repeats] = OrderedDict()  #: oldest first
        self.folded = 0  #: repeats that were held back, and whose count is still to be shown

    def take(self, task: str, line: Line, now: float) -> list[Line]:
        """Counts a line that a task has printed, and returns the lines to show for it.

        The task that printed it first may show it OWN_REPEATS times. Other repeats are only counted. Counts that have
        become due are returned first.
        """
        shown = self.summaries(now)
        repeats = self._recent.setdefault(line, _Repeats(task, now))
        if task == repeats.first_task and repeats.shown < OWN_REPEATS:
            repeats.shown += 1
            shown.append(Line(line.stream, f"[{task}] {line.text}"))
        elif line.text.strip():
            repeats.folded += 1
            self.folded += 1
        return shown

    def summaries(self, now: float) -> list[Line]:
        """Forgets the lines that were first seen FOLD_S ago, and returns a line with the count for each that was
        repeated.
        """
        shown = []
        while self._recent:
            line, repeats = next(iter(self._recent.items()))
            if now < repeats.first_at + FOLD_S and len(self._recent) < _MOST_REMEMBERED:
                break
            del self._recent[line]
            if repeats.folded:
                self.folded -= repeats.folded
                how_often = "once more" if repeats.folded == 1 else f"{repeats.folded} more times"
                shown.append(Line(line.stream, f"[{how_often}] {line.text}"))
        return shown
