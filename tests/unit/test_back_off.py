"""The pauses between tries."""

from __future__ import annotations

from itertools import islice

from depalma.common.back_off import pauses


def test_pauses_grow_up_to_the_longest_and_stay_there() -> None:
    assert list(islice(pauses(1, 10), 6)) == [1, 2, 4, 8, 10, 10]
    assert list(islice(pauses(2, 5, growth=1.5), 4)) == [2, 3, 4.5, 5]
