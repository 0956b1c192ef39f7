"""Slurm's lists of hosts. Standard library only, since it is sent with jobs. [pure]"""

from __future__ import annotations

import re

_MAX_HOSTS = 100_000


def entries(text: str) -> list[str]:
    """Splits at commas and blanks outside of brackets."""
    return re.findall(r"(?:\[[^\[\]]*\]|[^,\s])+", text)


def parse_hosts(text: str) -> list[str]:
    """Returns the names of `a,node[01-03,7]`. Errors: ValueError."""
    found = []
    for entry in entries(text):
        names = [""]
        for place, part in enumerate(re.split(r"\[([0-9,-]+)\]", entry)):
            endings = [part]
            if place % 2:
                spans = [_span(span) for span in part.split(",")]
                if len(names) * sum(len(numbers) for numbers, _ in spans) > _MAX_HOSTS:
                    raise ValueError(f"more than {_MAX_HOSTS} hosts")
                endings = [f"{number:0{width}}" for numbers, width in spans for number in numbers]
            names = [name + ending for name in names for ending in endings]
        found += names
    return found


def _span(text: str) -> tuple[range, int]:
    """Returns the numbers of `01-03`, and how many digits they have at least."""
    match = re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", text)
    if not match or int(match[2] or match[1]) < int(match[1]):
        raise ValueError("not a list of hosts (such as a,node[01-03,7])")
    return range(int(match[1]), int(match[2] or match[1]) + 1), len(match[1])
