"""Chooses what goes when users together hold too much: whoever has the most loses first. [pure]"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Mapping


def fair_losses[T](
    held: Mapping[str, int], belongings: Callable[[str], Iterator[tuple[T, int]]], excess: int
) -> Iterator[T]:
    """Yields things whose sizes add up to at least `excess`, each from the user who then holds the most.

    `belongings` yields a user's things with their sizes, in the order in which that user loses them. It is called at
    most once for a user, and only for one who loses. A thing costs the logarithm of the number of users.
    """
    largest = [(-size, user) for user, size in held.items()]
    heapq.heapify(largest)
    queues: dict[str, Iterator[tuple[T, int]]] = {}
    while excess > 0 and largest:
        negated, user = heapq.heappop(largest)
        if user not in queues:
            queues[user] = belongings(user)
        if (found := next(queues[user], None)) is not None:
            thing, size = found
            heapq.heappush(largest, (negated + size, user))
            excess -= size
            yield thing
