"""Sources: the tasks whose results another task gets as arguments. [pure]

Masters never open pickles. So a future in a call is pickled as a key, and beside the pickle a `Source` says which task
that key stands for.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

#: Most sources in one submission, which has to fit into a log entry.
MAX_SOURCES = 100_000
#: As the `job` of a source: the task is submitted together with the one that needs it, and `task` counts from 0.
SAME_SUBMISSION = 0


class Source(Struct, frozen=True, array_like=True, gc=False):
    """A task whose result is an argument."""

    key: int  #: what the pickle calls it
    job: int  #: in a graph, -1 is the first job of the same submission, -2 the second, and so on
    task: int


class SourceGroup(Struct, frozen=True, array_like=True, gc=False):
    """Consecutive tasks that have the same sources."""

    first: int  #: the position of the first among the tasks that are submitted
    count: int
    sources: tuple[Source, ...]


def source_jobs(groups: Iterable[SourceGroup]) -> set[int]:
    """Returns the jobs of these sources, without those of the same submission."""
    return {source.job for group in groups for source in group.sources if source.job > 0}
