"""GPU requests: whole GPUs, or a fraction of one. [pure]

Counted in hundredths, in whole numbers: sums of fractions are exact, and the same on every master.
"""

from __future__ import annotations

from collections.abc import Iterable

#: Hundredths of a GPU that is not shared.
WHOLE = 100
#: GPUs of one task.
MOST = 100_000
#: What may be asked for, in words.
ALLOWED = f"a whole number up to {MOST}, or a part of one GPU in hundredths: 0.01 to 0.99"


def normal(gpus: int | float) -> int | float:
    """Returns a GPU request in canonical form, so that equal requests have equal bytes in the log.

    Whole numbers become integers, and hundredths lose their rounding errors. Other values are returned as they are.
    """
    if not 0 <= gpus <= MOST:
        return gpus
    parts = round(gpus * WHOLE)
    return gpus_of(parts) if abs(parts - gpus * WHOLE) < 1e-9 else gpus


def parts_of(gpus: int | float) -> int:
    """Returns the request in hundredths. Errors: ValueError with what is allowed."""
    if 0 <= gpus <= MOST:  # This also excludes NaN and infinity, which `round` refuses.
        parts = round(gpus * WHOLE)
        if parts / WHOLE == gpus and (parts < WHOLE or parts % WHOLE == 0):
            return parts
    raise ValueError(ALLOWED)


def gpus_of(parts: int) -> int | float:
    """Converts hundredths of a GPU to GPUs: an integer if they are whole, and otherwise a fraction."""
    return parts / WHOLE if parts % WHOLE else parts // WHOLE


def given(gpus: Iterable[int], share: float) -> str:
    """Returns `GPU 0, 1` for a task that has whole GPUs (`share` is 0), or `0.5 of GPU 0` for one that has a part."""
    return f"{share} of GPU {next(iter(gpus))}" if share else f"GPU {', '.join(map(str, gpus))}"


def in_words(parts: int) -> str:
    """Returns hundredths of a GPU as a text such as `0.5 GPUs` or `1 GPU`."""
    return f"{gpus_of(parts)} GPU{'s' * (parts != WHOLE)}"
