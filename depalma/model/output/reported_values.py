"""The last, the lowest and the highest value of each name that a task has reported. [pure]

Every master holds these for all tasks of a sweep, and a task may have a score for each of 1,000 classes. So they are
columns of doubles, and all tasks with the same names share one text of them. An object for each name would take six
times the memory.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from math import inf, isfinite
from sys import intern

from msgspec import Struct, field
from msgspec.structs import force_setattr

#: Most names of a task.
MAX_NAMES = 2_000
#: Before a name, these ask for its lowest and its highest value.
LOWEST, HIGHEST = "min:", "max:"

#: The lowest and the highest finite value of each name that has had one.
Extremes = Mapping[str, tuple[float, float]]

_BETWEEN_NAMES = "="  # No name contains it.
_DOUBLE = struct.Struct("<d")
#: In the columns, these stand for a value that is not finite, and for the last value of a name that only an earlier
#: attempt has reported.
_NAN, _ABSENT = float("nan"), inf


class PackedValues(Struct, frozen=True, gc=False):
    """What a task has reported. Iterating gives each name with its last value."""

    names: str = field(name="k")
    #: The last values, and then the lowest and the highest ones, unless all three columns are equal.
    numbers: bytes = field(name="v")

    def __post_init__(self) -> None:
        force_setattr(self, "names", intern(self.names))

    def __iter__(self) -> Iterator[tuple[str, float | None]]:
        names = self.name_list()
        numbers = struct.unpack_from(f"<{min(len(names), len(self.numbers) // _DOUBLE.size)}d", self.numbers)
        last = zip(names, numbers, strict=False)
        if all(map(isfinite, numbers)):
            return last
        return ((name, _finite(number)) for name, number in last if number != _ABSENT)

    def name_list(self) -> list[str]:
        """Returns the names in the order of their first reports."""
        return self.names.split(_BETWEEN_NAMES)

    def numbers_at(self, place: int, count: int) -> tuple[float, float, float]:
        """Returns the last, the lowest and the highest value of the name at this place among `count` names."""
        numbers = memoryview(self.numbers)
        last, *extremes = (_DOUBLE.unpack_from(numbers, at)[0] for at in range(8 * place, len(numbers), 8 * count))
        return (last, extremes[0], extremes[1]) if extremes else (last, last, last)


#: Iterating gives each name with its last value, where None stands for NaN and infinity, which JSON does not have.
#: The tuple is empty, or was stored before 0.7, which kept no lowest and highest values.
LastValues = PackedValues | tuple[tuple[str, float | None], ...]


def packed_values(last: Mapping[str, float | None], extremes: Extremes) -> LastValues:
    """Returns values as they are sent and stored. A name may have extremes without a last value."""
    names = list({**last, **extremes})
    if not names:
        return ()
    layout, ends = struct.Struct(f"<{len(names)}d"), [extremes.get(name, (_NAN, _NAN)) for name in names]
    lasts = [_NAN if (number := last.get(name, _ABSENT)) is None else number for name in names]
    columns = [layout.pack(*column) for column in (lasts, *zip(*ends, strict=True))]
    return PackedValues(_BETWEEN_NAMES.join(names), columns[0] if len(set(columns)) == 1 else b"".join(columns))


def extremes_of(values: LastValues) -> dict[str, tuple[float, float]]:
    """Returns the lowest and the highest value of each name, as far as they are known."""
    if not isinstance(values, PackedValues):
        return {}
    names = values.name_list()
    numbers = [number for (number,) in _DOUBLE.iter_unpack(values.numbers)]
    lowest, highest = numbers[-2 * len(names) :], numbers[-len(names) :]
    return {name: (low, high) for name, low, high in zip(names, lowest, highest, strict=False) if isfinite(low)}


def widen(extremes: dict[str, tuple[float, float]], name: str, lowest: float, highest: float) -> None:
    """Makes the extremes of a name include these two values."""
    low, high = extremes.get(name, (lowest, highest))
    extremes[name] = min(low, lowest), max(high, highest)


def handed_on(of_checkpoint: LastValues, of_earlier_attempts: LastValues) -> LastValues:
    """Returns what an attempt begins with: the last values of its checkpoint, and the extremes of all before it."""
    extremes = extremes_of(of_checkpoint)
    for name, ends in extremes_of(of_earlier_attempts).items():
        if name in extremes or len(extremes) < MAX_NAMES:
            widen(extremes, name, *ends)
    return packed_values(dict(of_checkpoint), extremes)


def plain_name(wanted: str) -> str:
    """Returns `loss` for `min:loss`, `max:loss` and `loss`."""
    return wanted[len(LOWEST) :] if wanted.startswith((LOWEST, HIGHEST)) else wanted


def picked(values: LastValues, wanted: str) -> dict[str, float | None]:
    """Returns `{wanted: value}` for `loss`, `min:loss` or `max:loss`, or nothing if the task has no such value.

    A name that the task has reported goes before the meaning of a prefix.
    """
    if not isinstance(values, PackedValues):
        return {name: value for name, value in values if name == wanted}
    names = values.name_list()
    name = wanted if wanted in names else plain_name(wanted)
    if name not in names:
        return {}
    last, lowest, highest = values.numbers_at(names.index(name), len(names))
    number = last if name == wanted else lowest if wanted.startswith(LOWEST) else highest
    return {} if number == _ABSENT else {wanted: _finite(number)}


def names_in(values: LastValues) -> list[str]:
    """Returns all names, also those that only an earlier attempt has reported."""
    return values.name_list() if isinstance(values, PackedValues) else [name for name, _ in values]


def size_of(values: LastValues) -> int:
    """Returns about how many bytes the values take in a message."""
    return len(values.names.encode()) + len(values.numbers) if isinstance(values, PackedValues) else 80 * len(values)


def _finite(number: float) -> float | None:
    return number if isfinite(number) else None
