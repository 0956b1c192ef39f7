"""A graph as tables, with its samples as rows and its steps as columns. [pure]"""

from __future__ import annotations

from msgspec import Struct


class SampleCell(Struct, frozen=True):
    """The task that a step has for a sample."""

    task: str
    outcome: str  #: `ran` or `reused` if the task has succeeded, and else its state
    reason: str  #: why it has failed, waits or was cancelled, whose result it has taken, or why it was not reused


class SampleRow(Struct, frozen=True):
    """The tasks that have the same name, or without names the same index."""

    sample: str
    cells: list[SampleCell | None]  #: one for each step of the table; null if the step has no such task


class SampleTable(Struct, frozen=True):
    """A page of the rows of steps that have samples in common."""

    steps: list[str]
    jobs: list[int]  #: of the steps
    total: int  #: rows that pass the filters
    rows: list[SampleRow]


class SampleTables(Struct, frozen=True):
    """The steps of a graph that have a task for each sample. A step with a single unnamed task is in no table."""

    tables: list[SampleTable]
    more: bool  #: the graph is so large that steps were left out
