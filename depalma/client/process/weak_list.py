"""A list of weak references, for the registries of clients and executors."""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Iterator
from typing import Generic, TypeVar

T = TypeVar("T")


class WeakList(Generic[T]):
    """Weak references to objects, oldest first.

    Unlike a `WeakSet`, it can be iterated while another thread adds to it.
    """

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._references: dict[int, weakref.ref[T]] = {}

    def add(self, value: T) -> None:
        """Appends an object, which leaves the list when it is garbage-collected."""
        number, references = next(self._numbers), self._references
        references[number] = weakref.ref(value, lambda _: references.pop(number, None))

    def __iter__(self) -> Iterator[T]:
        return iter([value for reference in self._references.copy().values() if (value := reference()) is not None])
