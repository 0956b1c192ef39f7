"""Which GPUs of a host a task is given, and what is left for others. [pure]

A part is of one GPU: two halves of different GPUs are no GPU, so sums do not say what is free. What is `taken` of a
host has, beside its sums by name, the hundredths that are taken of each GPU, by its number.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from depalma.model.machines.gpu_fractions import WHOLE, gpus_of
from depalma.model.machines.gpus import ANY_CARD, Card, CardFilter
from depalma.model.text.amounts import counted, size_text

#: What is taken of a host: sums by name, and hundredths of each GPU by its number.
Taken = dict[str | int, int]

#: Added to what is `taken` of a GPU that no further task gets, even if those that hold it end.
BARRED = WHOLE + 1
#: GPUs that are named one by one.
_NAMED = 8


class GpuFit(NamedTuple):
    """How one request fits the GPUs of one host."""

    parts: dict[int, int]  #: the GPUs that it accepts, the best first, with the hundredths that it takes of each
    needed: int  #: how many of them a task gets

    def choose(self, taken: Mapping[str | int, int], avoid: Container[int] = ()) -> tuple[int, ...] | None:
        """Returns the GPUs that a task gets; None if it cannot have them.

        A part is of the fullest one that has room for it, so that others stay whole.
        """
        free = [gpu for gpu, each in self.parts.items() if taken.get(gpu, 0) + each <= WHOLE and gpu not in avoid]
        free.sort(key=lambda gpu: -taken.get(gpu, 0))
        return tuple(sorted(free[: self.needed])) if len(free) >= self.needed else None

    def allows(self, taken: Mapping[str | int, int], gpus: tuple[int, ...]) -> bool:
        """Returns whether a task may be given these GPUs."""
        right = len(set(gpus)) == len(gpus) == self.needed
        return right and all(gpu in self.parts and taken.get(gpu, 0) + self.parts[gpu] <= WHOLE for gpu in gpus)

    def places(self, taken: Mapping[str | int, int]) -> int:
        """Returns how many more times a GPU, or a part of one, can be given."""
        return sum([max(0, WHOLE - taken.get(gpu, 0)) // each for gpu, each in self.parts.items()])

    def short(self, taken: Mapping[str | int, int]) -> int:
        """Returns the fewest hundredths of GPUs that must be freed before a task fits."""
        lacking = sorted(max(0, taken.get(gpu, 0) + each - WHOLE) for gpu, each in self.parts.items())
        return sum(lacking[: self.needed])


class DriverMismatch(NamedTuple):
    """The driver that a host has and the one that an image needs, in words that everybody may read."""

    has: str
    needs: str


def fit_of(cards: Sequence[Card], offered: Sequence[int], parts: int, wanted: CardFilter = ANY_CARD) -> GpuFit:
    """Returns how a request for so many hundredths fits. Without `cards`, the host's GPUs are only a number."""
    each, needed = min(parts, WHOLE), max(1, parts // WHOLE)
    if cards and needed > 1:
        offered = [gpu for gpu in offered if not cards[gpu].is_instance]
    if cards and each < WHOLE and not wanted.shares:
        offered = [gpu for gpu in offered if not cards[gpu].is_exclusive]
    if wanted == ANY_CARD or not (cards or wanted.names_cards):
        return GpuFit(dict.fromkeys(offered, each), needed)
    accepted = [gpu for gpu in offered if wanted.accepts(cards[gpu])] if cards else []
    if wanted.memory_bytes:
        accepted.sort(key=lambda gpu: cards[gpu].memory_bytes)  # large cards stay free for tasks that need them
    if wanted.shares:
        return GpuFit({gpu: _parts_with(wanted.memory_bytes, cards[gpu]) for gpu in accepted}, 1)
    return GpuFit(dict.fromkeys(accepted, each), needed)


def _parts_with(memory_bytes: int, card: Card) -> int:
    """Returns the hundredths of a card that a task takes to have this much memory, rounded up."""
    return WHOLE if card.is_exclusive else -(-memory_bytes * WHOLE // card.memory_bytes)


def without(taken: Taken, gpus: Iterable[int]) -> Taken:
    """Returns a copy of `taken` in which no further task gets these GPUs."""
    return {**taken, **{gpu: taken.get(gpu, 0) + BARRED for gpu in gpus}}


def shortage(fit: GpuFit, taken: Mapping[str | int, int], cards: Sequence[Card], wanted: CardFilter) -> str:
    """Returns in words why a task cannot have its GPUs now."""

    def amount(gpu: int, parts: int) -> str:
        return size_text(cards[gpu].memory_bytes * parts / WHOLE) if wanted.shares else str(gpus_of(parts))

    left = {gpu: WHOLE - taken[gpu] for gpu in sorted(fit.parts) if taken.get(gpu)}
    partly = [f"GPU {gpu} has {amount(gpu, parts)} free" for gpu, parts in left.items() if parts]
    named = ", ".join(partly[:_NAMED]) + (", …" if len(partly) > _NAMED else "")
    noun = "GPU" if wanted == ANY_CARD else "suitable GPU"
    each = max(fit.parts.values())
    if wanted.shares or each < WHOLE:
        part = size_text(wanted.memory_bytes) if wanted.shares else gpus_of(each)
        return f"no {noun} has {part} free: {named or 'all are taken'}"
    has = counted(len(fit.parts), noun)
    if not partly:
        return f"{len(left)} of {has} are taken, a task needs {fit.needed}"
    return f"{len(fit.parts) - len(left)} of {has} are wholly free, a task needs {fit.needed}: {named}"


def inventory(cards: Sequence[Card], offered: Sequence[int]) -> str:
    """Returns in words which GPUs a host offers."""
    if not cards or not offered:
        return counted(len(offered), "GPU") + (" of unknown model and memory" if offered else "")
    kinds = Counter(_in_words(cards[gpu]) for gpu in offered)
    return " and ".join(f"{count} × {kind}" for kind, count in kinds.most_common(_NAMED))


def _in_words(card: Card) -> str:
    facts = [size_text(card.memory_bytes)]
    if card.is_instance:
        facts.append("at most one for a task")
    if card.is_exclusive:
        facts.append("only whole, in exclusive mode")
    return f"{card.model} ({', '.join(facts)})"
