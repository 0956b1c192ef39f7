"""The seed of the hashes of texts, which decides the order of a set. [pure]"""

from __future__ import annotations

HASH_SEED = "PYTHONHASHSEED"
#: Workers start with this unless their job or host sets another, so that they agree as those of a forking pool do.
DEFAULT_OF_WORKERS = "2718281828"
