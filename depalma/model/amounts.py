"""Amounts in the units in which users ask for them, for the sentences of the masters. [pure]"""

from __future__ import annotations

_UNITS = ("KiB", "MiB", "GiB", "TiB", "PiB")


def size_text(size_bytes: float) -> str:
    """Returns a text such as `900 GiB` or `15.62 GiB`."""
    amount, unit = size_bytes, "bytes"
    for larger in _UNITS:
        if amount < 1024:
            break
        amount, unit = amount / 1024, larger
    return f"{amount:.4g} {unit}"


def counted(number: float, noun: str) -> str:
    """Returns a text such as `1 CPU`, `0.5 CPUs` or `3 tasks`."""
    return f"{number:.10g} {noun}" if number == 1 else f"{number:.10g} {noun}s"
