"""The seed of the hashes of texts, which decides the order of a set. [pure]"""

from __future__ import annotations

from collections.abc import Mapping

HASH_SEED = "PYTHONHASHSEED"
#: Workers start with this unless their job or host sets another, so that they agree as those of a forking pool do.
DEFAULT_OF_WORKERS = "2718281828"
_SEEDS = range(2**32)  #: With any other number, Python does not start.


def passed_on(of_caller: Mapping[str, str]) -> dict[str, str]:
    """Returns the variable with which workers get the hashes of a caller; nothing if none helps or is needed."""
    seed = of_caller.get(HASH_SEED, "")
    is_fixed = seed.isdecimal() and int(seed) in _SEEDS
    return {HASH_SEED: seed} if is_fixed and seed != DEFAULT_OF_WORKERS else {}
