"""The indices and nodes of a job from a Slurm script, which its tags keep. [pure]"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

NODES_TAG = "slurm-nodes:"
ARRAY_TAG = "slurm-array:"
#: The options that become tags such as `account:lab`.
TAGGED_OPTIONS = ("partition", "account", "qos", "wckey", "comment")
NOT_AN_ARRAY = "not an array (such as 0-15, 1,3,5, 0-15:4 or 0-99%10)"


def parse_indices(text: str, most: int) -> Sequence[int]:
    """Returns the indices of `5`, `1,3,5` or `0-15:4` in ascending order. Errors: ValueError."""
    spans = []
    for part in text.split(","):
        match = re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([1-9][0-9]{0,8}))?)?", part.strip())
        if not match or int(match[2] or match[1]) < int(match[1]):
            raise ValueError(NOT_AN_ARRAY)
        spans.append(range(int(match[1]), int(match[2] or match[1]) + 1, int(match[3] or 1)))
    if sum(map(len, spans)) > most:
        raise ValueError(f"an array has at most {most} tasks")
    if len(spans) == 1:
        return spans[0]
    indices = sorted({index for span in spans for index in span})
    even = range(indices[0], indices[-1] + 1, indices[1] - indices[0] if len(indices) > 1 else 1)
    return even if len(even) == len(indices) and list(even) == indices else indices


def tagged_indices(tags: Iterable[str], count: int) -> Sequence[int]:
    """Returns the indices that `sbatch` has put into the tags of a job with so many tasks, if any."""
    text = ",".join(tag.removeprefix(ARRAY_TAG) for tag in tags if tag.startswith(ARRAY_TAG))
    try:
        indices = parse_indices(text, count)
    except ValueError:  # none, or somebody's own tag
        return ()
    return indices if len(indices) == count else ()


def tagged_nodes(tags: Iterable[str], count: int) -> int:
    """Returns the number of nodes that `sbatch` has put into the tags of a job with `count` tasks; 1 if none fits.

    So many tasks, one on each node, make one job of Slurm.
    """
    numbers = (int(match[1]) for tag in tags if (match := re.fullmatch(f"{NODES_TAG}([1-9][0-9]{{0,5}})", tag)))
    return next((nodes for nodes in numbers if count % nodes == 0), 1)
