"""Replacements for operations on texts whose results depend on the Unicode version of the interpreter. [pure]

Masters may run different Pythons, and must still come to the same result for each command (state/DESIGN.md).
"""

from __future__ import annotations

from bisect import bisect_right
from functools import cache

from depalma.model.text.unicode_tables import PRINTABLE_IN_UNICODE_17

_UPPER_CASE = {code: chr(code - ord("a") + ord("A")) for code in range(ord("a"), ord("z") + 1)}
_LOWER_CASE = {ord(upper): chr(code) for code, upper in _UPPER_CASE.items()}
# `str.lower` also makes ASCII letters of the dotted capital I and the Kelvin sign, and stored logs were read with it.
_LOWER_CASE |= {0x0130: "i\u0307", 0x212A: "k"}


def is_printable(text: str) -> bool:
    """Returns what `str.isprintable` returns in Python 3.15."""
    return all(" " <= each <= "~" or _is_in(PRINTABLE_IN_UNICODE_17, each) for each in text)


def ascii_lower(text: str) -> str:
    """Returns the text in lower case, as far as that matters for a comparison with ASCII words."""
    return text.translate(_LOWER_CASE)


def ascii_upper(text: str) -> str:
    """Returns the text with its ASCII letters in upper case."""
    return text.translate(_UPPER_CASE)


def is_ascii_digits(text: str) -> bool:
    """Returns whether the text consists of one or more of the digits 0 to 9."""
    return bool(text) and not text.strip("0123456789")


def ascii_int(text: str, base: int = 10) -> int:
    """Returns the number in a text. Errors: ValueError, also for the digits of other scripts."""
    return int(text.encode("ascii"), base)


def _is_in(table: str, character: str) -> bool:
    """Returns whether a character lies in one of the ranges of a table from unicode_tables.py."""
    # Starts and ends alternate, so a code point is inside a range if an odd number of boundaries are at or below it.
    return bisect_right(_boundaries(table), ord(character)) % 2 == 1


@cache
def _boundaries(table: str) -> list[int]:
    """Returns the first code point of each range, and the first one after it."""
    boundaries = []
    for entry in table.split():
        first, _, last = entry.partition("-")
        boundaries += [ascii_int(first, 16), ascii_int(last or first, 16) + 1]
    return boundaries
