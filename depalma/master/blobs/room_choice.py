"""Chooses the old jobs whose deletion makes room for something new. [pure]"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Container, Mapping
from typing import NamedTuple

from depalma.master.state.steps import Steps


class Shortage(NamedTuple):
    """A lack of room. A place is anything with a limit of its own, such as a budget or a disk."""

    takes: Callable[[str], Mapping[str, int]]  #: given a digest, the bytes that its deletion frees in each place
    is_over_with: Callable[[Counter[str]], bool]  #: given the freed bytes by place


def jobs_to_delete(
    oldest_first: Mapping[int, Collection[str]], staying: Container[str], shortage: Shortage
) -> Steps[list[int] | None]:
    """Returns the oldest jobs that end a shortage, none of which could be spared; None if even all would not end it.

    `oldest_first` has the blobs of each job that may go, and `staying` the blobs that something else refers to.
    """
    references, freed = Counter[str](), Counter[str]()
    for digests in oldest_first.values():
        references.update(digests)
        yield

    def delete(job: int) -> Steps[None]:
        """Counts a job as deleted: the blobs that only it still refers to are added to `freed`."""
        for digest in oldest_first[job]:
            references[digest] -= 1
            if not references[digest] and digest not in staying:
                freed.update(shortage.takes(digest))
            yield

    def restore(job: int) -> Steps[None]:
        """Undoes `delete`."""
        for digest in oldest_first[job]:
            if not references[digest] and digest not in staying:
                freed.subtract(shortage.takes(digest))
            references[digest] += 1
            yield

    tried = []
    for job in oldest_first:
        if shortage.is_over_with(freed):
            break
        yield from delete(job)
        tried.append(job)
    if not shortage.is_over_with(freed):
        return None
    # Some of these free nothing, free it in the wrong place, or are needless beside a larger job that has to go anyway.
    needed = []
    for job in reversed(tried):
        yield from restore(job)
        if not shortage.is_over_with(freed):
            yield from delete(job)
            needed.append(job)
    return needed[::-1]
