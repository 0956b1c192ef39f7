"""Turns the lines that an attempt has reported into values, curves and an estimated end. [pure]"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from functools import lru_cache
from math import isfinite, nan

from msgspec import Struct, field

from depalma.agent.progress.gpu_use import GpuRecord
from depalma.model.attempts.in_task import MAX_NAME_BYTES
from depalma.model.output.progress import AXES, MAX_POINTS, PROGRESS, STEP, AttemptCurves, Point, Reading
from depalma.model.output.reported_values import MAX_NAMES, LastValues, extremes_of, packed_values, widen
from depalma.model.submission.pruning import Rungs, rung_of

#: An end that is further away says nothing: ten years.
_LONGEST_S = 3e8
_QUOTED_BYTES = 60
#: A name, which may be in quotes; `=` and a value; or else a word without `=`. A comma or a semicolon ends a value
#: unless more of a number follows, so that `0,31` is never taken for 0.
_WORD = re.compile(rb'("(?:[^"=]|""){1,%d}"|[^\s=]*)=((?:[^\s,;]+|[,;](?=[\d.]))*)[,;]?|[^\s=]+' % MAX_NAME_BYTES)


class AttemptRecord(Struct):
    """What the host knows of one attempt. It is saved beside its output."""

    read_at: float  #: when lines were last looked for
    read_bytes: int = 0  #: how much of its file of lines was taken
    values: dict[str, float | None] = {}
    series: AttemptCurves = field(default_factory=AttemptCurves)
    #: Its running time and progress: at the first report, or the last step backwards; and at the latest one.
    first_progress: Point | None = None
    last_progress: Point | None = None
    gpu: GpuRecord | None = None
    trial: RungRecord | None = None  #: in a job with `prune`
    extremes: dict[str, tuple[float, float]] = {}  #: the lowest and the highest value of each name
    problems: dict[str, str] = {}  #: for its user, by topic: the first thing of each kind that was not recorded

    @classmethod
    def beginning_with(cls, values: LastValues, at: float) -> AttemptRecord:
        """Returns the record of an attempt that takes over these values from earlier ones."""
        return cls(at, values=dict(values), extremes=extremes_of(values))

    @property
    def last_values(self) -> LastValues:
        """The values as they are sent."""
        return packed_values(self.values, self.extremes)

    def take(self, lines: bytes, at: float, running_s: float) -> None:
        """Adds reported lines to the values and the curves.

        The lines were written between `read_at` and `at`, and the attempt had run for `running_s` at the latter time.
        """
        since = min(at, self.read_at)
        split_lines = lines.splitlines()
        columns = self._columns(split_lines)
        steps, fractions = columns.get(STEP, _Column()), columns.get(PROGRESS, _Column())
        last_step, last_fraction = self.values.get(STEP), self.values.get(PROGRESS)
        if self.trial is not None and (judged := columns.get(self.trial.name)):
            for line, number in zip(judged.lines, judged.numbers, strict=True):
                self.trial.take(_finite(number), steps.at(line, last_step), fractions.at(line, last_fraction))
        for name, column in columns.items():
            self.values[name] = _finite(column.numbers[-1])
            gap_s = (at - since) / len(split_lines)  # Lines have no times, so they are spread evenly.
            readings = [
                Reading(since + (line + 1) * gap_s, value, steps.at(line, last_step), fractions.at(line, last_fraction))
                for line, value in column.sample()
            ]
            self.series.extend(name, readings)
            if numbers := [reading.value for reading in readings]:  # The sample has the extremes of the column.
                widen(self.extremes, name, min(numbers), max(numbers))
            if name == PROGRESS and readings:
                self._note_progress(running_s, readings[-1].value)

    def _columns(self, lines: list[bytes]) -> dict[str, _Column]:
        """Returns the numbers of each name, and notes the words that cannot be recorded."""
        columns: dict[bytes, _Column] = {}
        names = {*AXES, *self.values, *self.extremes}
        for index, line in enumerate(lines):
            if b'"' in line:
                self._add_words(line, index, columns, names)
                continue
            for text in line.split():
                try:  # Nearly all words are a known name and a plain number. This way takes half the time.
                    name, _, number = text.partition(b"=")
                    column = columns[name]
                    column.numbers.append(float(number))
                    column.lines.append(index)
                except (KeyError, ValueError):
                    self._add_words(text, index, columns, names)
        return {name.decode(): column for name, column in columns.items()}

    def _add_words(self, text: bytes, line: int, columns: dict[bytes, _Column], names: set[str]) -> None:
        """Adds the values in a part of a line to the columns. `names` are all that the task has."""
        for name, number, word in _words_in(text):
            if number is None or not name:
                self._note_unreadable(word)
                if name.encode() not in columns and name not in self.values:
                    continue
            if name not in names and len(names) >= MAX_NAMES + len(AXES):
                why = f"a task can report {MAX_NAMES:,} names; write further numbers to a file"
                self.problems.setdefault("names", f"{name!r} and later names were not recorded, because {why}")
                continue
            names.add(name)
            column = columns.setdefault(name.encode(), _Column())
            column.numbers.append(nan if number is None else number)  # An older value must not pass for the last.
            column.lines.append(line)

    def _note_unreadable(self, word: bytes) -> None:
        if "word" not in self.problems:
            text = word[:_QUOTED_BYTES].decode(errors="replace") + "…" * (len(word) > _QUOTED_BYTES)
            remedy = f"report a name of up to {MAX_NAME_BYTES} bytes without '=', and a plain number, as in loss=0.31"
            self.problems["word"] = f"the reported value `{text}` cannot be read; {remedy}"

    def _note_progress(self, running_s: float, fraction: float) -> None:
        """Records a reported fraction of work done, from which `total_s` estimates the attempt's running time."""
        # The speed is not counted from 0: a task may load for minutes, or resume from a checkpoint at 80 %.
        if self.last_progress is None or fraction < self.last_progress[1]:
            self.first_progress = running_s, fraction
        self.last_progress = running_s, fraction

    def total_s(self) -> float | None:
        """Estimates the attempt's total running time from its mean speed; None until its progress has grown."""
        if self.first_progress is None or self.last_progress is None:
            return None
        (first_s, first), (last_s, last) = self.first_progress, self.last_progress
        if last <= first:
            return None
        total_s = last_s + max(0.0, 1 - last) * (last_s - first_s) / (last - first)
        return total_s if total_s < _LONGEST_S else None


class _Column(Struct):
    """The numbers of one name in a batch of lines, and the index of the line that each number is on."""

    numbers: list[float] = []
    lines: list[int] = []

    def at(self, line: int, before: float | None) -> float | None:
        """Returns the last number up to and including a line. `before` is the last number of earlier batches."""
        count = bisect_right(self.lines, line)
        return _finite(self.numbers[count - 1]) if count else before

    def sample(self) -> list[tuple[int, float]]:
        """Returns the finite numbers with their lines. Of very many, it returns the extremes and an even sample."""
        places = [place for place, number in enumerate(self.numbers) if isfinite(number)]
        if len(places) > MAX_POINTS:
            extremes = min(places, key=self.numbers.__getitem__), max(places, key=self.numbers.__getitem__)
            places = sorted({*places[:: 1 + len(places) // MAX_POINTS], places[-1], *extremes})
        return [(self.lines[place], self.numbers[place]) for place in places]


def _finite(number: float) -> float | None:
    return number if isfinite(number) else None


def _words_in(line: bytes) -> Iterator[tuple[str, float | None, bytes]]:
    """Yields the name, the number and the text of each word with `=`, except those whose value is `None`.

    The name is empty, or the number is None, if it cannot be read.
    """
    for word in _WORD.finditer(line):
        name, text = word.groups()
        if name is not None and text != b"None":
            try:
                number = float(text)
            except ValueError:
                number = None
            yield _name(name[: 3 * MAX_NAME_BYTES]), number, word[0]


@lru_cache(maxsize=4096)
def _name(written: bytes) -> str:
    name = written.decode(errors="replace")
    if len(name) > 2 and name[0] == name[-1] == '"':
        name = name[1:-1].replace('""', '"')
    return name if len(name.encode()) <= MAX_NAME_BYTES else ""


class RungRecord(Struct):
    """The first value that an attempt has reported at each rung of a comparison (model/submission/pruning.py)."""

    name: str  #: of the value that its job is pruned by
    reports: int = 0  #: how often that was reported, which stands in for a missing step
    values: dict[int, float | None] = {}

    @property
    def rungs(self) -> Rungs:
        """The values as they are sent."""
        return tuple(self.values.items())

    def take(self, value: float | None, step: float | None, progress: float | None) -> None:
        """Takes the next report of the value, with the step and the progress that were reported by then."""
        self.reports += 1
        rung = rung_of(self.reports if step is None else step, progress)
        if rung is not None:
            self.values.setdefault(rung, value)
