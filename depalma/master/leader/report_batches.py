"""Splits reports of ended attempts into batches that fit into one log command. [pure]"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from depalma.model import Report
from depalma.model.output.reported_values import size_of

#: Well below the limit of a log command (`ReplicaSettings.max_command_bytes`).
_MOST_BYTES = 3 * 1024 * 1024
_MOST_OF_A_CHARACTER = 4


def in_parts(reports: Sequence[Report]) -> Iterator[tuple[Report, ...]]:
    """Yields the reports in as many batches as needed, mostly one.

    Agents limit their reports by characters, and an error in emoji has four bytes for each.
    """
    part: list[Report] = []
    total = 0
    for report in reports:
        result, tail = report.result, report.tail
        size = 1024 + _MOST_OF_A_CHARACTER * len(report.error) + size_of(report.values)
        size += (len(result.inline) if result is not None else 0) + (len(tail.inline) if tail is not None else 0)
        if part and total + size > _MOST_BYTES:
            yield tuple(part)
            part, total = [], 0
        part.append(report)
        total += size
    if part:
        yield tuple(part)
