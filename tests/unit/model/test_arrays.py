"""The indices of an array."""

from __future__ import annotations

import random

from depalma.model.submission.arrays import parse_array


def test_any_list_gives_each_of_its_indices_once():
    chance = random.Random(1)
    for _ in range(300):
        firsts = chance.choices(range(12), k=chance.randint(1, 4))
        spans = [range(first, first + chance.randint(1, 6), chance.randint(1, 2)) for first in firsts]
        text = chance.choice([",", ", ", ";"]).join(f"{span[0]}-{span[-1]}:{span.step}" for span in spans)

        array = parse_array(text)

        indices = array.indices or range(array.first, array.first + array.tasks)
        assert list(indices) == sorted(set().union(*spans)), text
        assert array.tasks == len(indices)
