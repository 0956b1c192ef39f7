"""The large buffers of a result are written and read without copies, and the result is still a plain pickle."""

from __future__ import annotations

import pickle
import random
from typing import Any

import pytest

from depalma.shipping import results

LARGE = 1 << 16


class Array:
    """Is pickled as numpy's arrays are."""

    def __init__(self, memory: Any) -> None:
        self.view = memoryview(memory)

    def __reduce__(self) -> tuple[Any, ...]:
        return Array, (pickle.PickleBuffer(self.view),)


def plain(values: list[Any]) -> list[Any]:
    return [(bytes(one.view), one.view.readonly) if isinstance(one, Array) else one for one in values]


@pytest.mark.parametrize("seed", range(30))
def test_any_mixture_is_read_alike_by_plain_pickle_and_in_place(seed: int) -> None:
    rng = random.Random(seed)
    kinds = [bytes, bytearray, bytes.hex, Array, lambda data: Array(bytearray(data))]
    sizes = [0, rng.randrange(300), LARGE - 1, LARGE, LARGE + rng.randrange(9999)]
    values = [rng.choice(kinds)(rng.randbytes(rng.choice(sizes))) for _ in range(rng.randint(1, 12))]
    values += rng.choices(values, k=2)
    data = b"".join(results.dump_pieces(values))
    for loaded in (pickle.loads(data), results.load_value(data), results.load_value(bytearray(data))):
        assert plain(loaded) == plain(values)
    assert all(begin % 64 == 0 for _, begin, _ in results.details_of(data).get("buffers", ()))


def test_a_large_buffer_is_not_copied_on_either_side() -> None:
    memory = bytearray(LARGE)
    pieces = results.dump_pieces({"weights": Array(memory)})
    memory[0] = 7
    data = bytearray().join(pieces)
    view = results.load_value(data)["weights"].view
    assert view[0] == 7
    assert view.obj is data


@pytest.mark.parametrize("kind", [bytes, bytearray, lambda data: data.decode("latin-1")])
def test_large_contents_are_not_searched_for_opcodes_but_all_around_them_is(kind: Any) -> None:
    contents = kind(b"x" + pickle.STACK_GLOBAL * LARGE)
    assert not results.details_of(b"".join(results.dump_pieces(contents)))

    full_frame = [None] * LARGE
    for value in ([Array, contents], [contents, Array], [contents, Array, *full_frame], [*full_frame, Array, contents]):
        assert results.details_of(b"".join(results.dump_pieces(value)))["python"] == results.PYTHON
