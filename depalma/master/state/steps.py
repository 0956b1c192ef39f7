"""Long work as a generator that yields wherever it may be paused. [pure]

The result never depends on where, or whether, it is paused. DESIGN.md says what others may see during a pause.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice

#: Work that returns a T. Nothing happens until it is run: by `yield from`, `at_once` or `event_loop.in_slices`.
#: mypy reports a call that is never run (.ci/unrun_steps.py).
type Steps[T] = Generator[None, None, T]

#: So many tasks, or things that are as cheap, make one step of a few milliseconds. Tasks that are cancelled in one
#: batch share a stored outcome, so another number would make snapshots of the same log differ in their bytes.
BATCH = 1_000


def at_once[T](steps: Steps[T]) -> T:
    """Does all of the work without a pause, and returns its result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result


def without_pauses[**P, T](work: Callable[P, Steps[T]]) -> Callable[P, T]:
    """Returns a plain function that does the same work at once."""
    return lambda *arguments, **options: at_once(work(*arguments, **options))


def batches[T](values: Iterable[T]) -> Iterator[list[T]]:
    """Yields the values in lists of `BATCH`, each of which is small enough to handle between two pauses."""
    remaining = iter(values)
    while batch := list(islice(remaining, BATCH)):
        yield batch


def listed[T](values: Iterable[T]) -> Steps[list[T]]:
    """Collects a lazy iterable into a list, and allows a pause after each value."""
    found = []
    for value in values:
        found.append(value)
        yield
    return found
