"""Arranges the tasks of a graph's steps in tables: which steps share one, and which task stands in which row."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from dataclasses import dataclass, field

from depalma.master.state.steps import Steps, batches

#: The name of a task, or its index if it has none.
Sample = str | int


@dataclass(slots=True)
class Grid:
    """One table, without anything that changes while the tasks run."""

    samples: list[Sample] = field(default_factory=list)
    #: By job, the position of its task in each row, or -1. The rows that later steps have added lie beyond its end.
    columns: dict[int, array[int]] = field(default_factory=dict)

    def position(self, job: int, row: int) -> int:
        """Returns the position of a job's task in a row; -1 if it has none there."""
        column = self.columns[job]
        return column[row] if row < len(column) else -1


@dataclass(slots=True)
class Layout:
    """The tables of one graph."""

    grids: list[Grid]
    #: Why tasks were not reused, by job and index. Finding that out reads files, and a live page asks every second.
    causes: dict[tuple[int, int], str] = field(default_factory=dict)

    def size(self) -> int:
        return sum(len(grid.samples) * len(grid.columns) for grid in self.grids)


def lay_out(steps: dict[int, Sequence[Sample]], origins: dict[int, int]) -> Steps[Layout]:
    """Puts each step into the first table that has one of its samples, or else into a new one.

    `steps` has by job the sample of each task. So lanes, samples and conditions get a table each.

    `origins` has the steps whose indices only stand in for names, each with the first step that has the same items.
    Between steps of different origins, equal indices mean nothing.
    """
    tables: list[tuple[Grid, dict[Sample, int], int | None]] = []
    for job, samples in steps.items():
        for table in tables:
            if table[2] == origins.get(job) and (yield from _has_any(table[1], samples)):
                break
        else:
            tables.append(table := (Grid(), {}, origins.get(job)))
        grid, rows, _ = table
        column = grid.columns[job] = array("i", [-1]) * len(rows)
        for batch in batches(enumerate(samples)):
            for position, sample in batch:
                if sample in rows:
                    column[rows[sample]] = position
                else:
                    rows[sample] = len(rows)
                    grid.samples.append(sample)
                    column.append(position)
            yield
    return Layout([grid for grid, _, _ in tables])


def _has_any(rows: dict[Sample, int], samples: Sequence[Sample]) -> Steps[bool]:
    for batch in batches(samples):
        if not rows.keys().isdisjoint(batch):
            return True
        yield
    return False
