"""How tasks are spread over nodes, and Slurm's notation for that. [pure]"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import accumulate, groupby


def spread(tasks: int, nodes: int) -> list[int]:
    """Returns the number of tasks on each node. The first nodes get what does not divide."""
    each, rest = divmod(tasks, nodes)
    return [each + (node < rest) for node in range(nodes)]


def distribution_of(text: str) -> str:
    """Returns how --distribution spreads tasks over nodes. Its further levels only bind them. Errors: ValueError."""
    if (kind := re.split("[:,]", text)[0]) not in ("", "*", "block", "cyclic"):
        raise ValueError(f"the distribution {kind} is not supported; use block or cyclic")
    return kind


def ranks_by_node(tasks: int, nodes: int, *, cyclic: bool) -> list[Sequence[int]]:
    """Returns the ranks on each node: neighbours together, or dealt out in turn."""
    if cyclic:
        return [range(node, tasks, nodes) for node in range(nodes)]
    counts = spread(tasks, nodes)
    return [range(end - count, end) for end, count in zip(accumulate(counts), counts, strict=True)]


def counts_text(counts: Sequence[int]) -> str:
    """Returns `2(x3),1` for 2, 2, 2, 1."""
    runs = [(count, len(list(run))) for count, run in groupby(counts)]
    return ",".join(f"{count}(x{length})" if length > 1 else str(count) for count, length in runs)


def total_of(text: str) -> int:
    """Returns the sum of the numbers in a `counts_text`."""
    return sum(int(count) * int(length or 1) for count, length in re.findall(r"([0-9]+)(?:\(x([0-9]+)\))?", text))
