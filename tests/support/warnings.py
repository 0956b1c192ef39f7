"""Finds what Depalma has warned a user of."""

from __future__ import annotations

import re
from collections.abc import Iterable

from depalma import Client

_WARNING = re.compile(r"^(depalma|srun|sbatch|note|hint): .*|.*warning\b.*", re.IGNORECASE | re.MULTILINE)


def warnings_in(text: str) -> list[str]:
    """Returns the lines of a command's or a task's output that warn."""
    return [found[0] for found in _WARNING.finditer(text)]


def warnings_of_jobs(client: Client, ids: Iterable[int]) -> list[str]:
    """Returns the warnings in the views and the logs of these jobs."""
    found: list[str] = []
    for job in map(client.job, ids):
        found += job.view().warnings
        found += warnings_in(job.logs(stream="stderr"))
    return found
