"""Shortens numbers and texts so that those which differ still look different. The page's `figures` does the same."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile

_DIGITS = 5
#: More digits show the binary fraction instead of what was reported.
_MOST_DIGITS = 15
#: So much of a shared beginning stays before the first difference.
_CONTEXT = 3


def figures(values: Iterable[float | None]) -> dict[float | None, str]:
    """Returns a text for each reported number, with five digits, or as many as tell it from the others.

    No fraction looks like a whole number. None stands for NaN and infinity, which JSON does not have.
    """
    rising = sorted({value for value in values if value is not None})
    texts: dict[float | None, str] = {None: "nan"}
    for place, value in enumerate(rising):
        texts[value] = _figure(value, {*rising[max(0, place - 1) : place + 2], round(value)} - {value})
    return texts


def _figure(value: float, others: set[float]) -> str:
    if value == int(value) and abs(value) < 1e12:
        return f"{value:.0f}"
    for digits in range(_DIGITS, _MOST_DIGITS + 1):
        if all(f"{other:.{digits}g}" != f"{value:.{digits}g}" for other in others):
            return f"{value:.{digits}g}"
    return repr(value)


def cut_apart(texts: Sequence[str], cut: Callable[[str], str]) -> list[str]:
    """Returns each text as `cut` shortens it. Texts that would then look alike lose their shared beginning instead."""
    alike: dict[str, list[str]] = {}
    for text in dict.fromkeys(texts):
        alike.setdefault(cut(text), []).append(text)
    shown: dict[str, str] = {}
    for short, group in alike.items():
        start = len(list(takewhile(lambda ones: len(set(ones)) == 1, zip(*group, strict=False)))) - _CONTEXT
        if len(group) > 1 and start > 1:
            shown.update(zip(group, cut_apart([f"…{text[start:]}" for text in group], cut), strict=True))
        else:
            shown.update(dict.fromkeys(group, short))
    return [shown[text] for text in texts]
