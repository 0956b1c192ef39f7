"""Amounts in the units in which users ask for them. [pure]"""

from __future__ import annotations

_UNITS = ("KiB", "MiB", "GiB", "TiB", "PiB")


def size_text(size_bytes: float, *, short: bool = False) -> str:
    """Returns a text such as `900 GiB` or `15.62 GiB`. The `short` form, for tables, is `15.6 GiB` or `2.0 GiB`."""
    amount, unit = size_bytes, "B" if short else "bytes"
    for larger in _UNITS:
        if amount < 1024:
            break
        amount, unit = amount / 1024, larger
    if not short:
        return f"{amount:.4g} {unit}"
    return f"{amount:.0f} {unit}" if unit == "B" or amount >= 100 else f"{amount:.1f} {unit}"


def counted(number: float, noun: str) -> str:
    """Returns a text such as `1 CPU`, `0.5 CPUs` or `3 tasks`."""
    return f"{number:.10g} {noun}" if number == 1 else f"{number:.10g} {noun}s"


def percent_done(fraction: float) -> int:
    """Returns a fraction of work in percent, rounded down, since 100 says that the work is done."""
    return int(round(fraction * 100, 6))
