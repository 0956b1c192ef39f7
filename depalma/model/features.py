"""Feature levels: what the masters and agents of a release understand. [pure]

Release 0.N has level N. A patch release adds nothing that another process has to understand.
"""

from __future__ import annotations

import re
from functools import lru_cache

LEVEL_0_1 = 1
#: Users, revoked hosts, mail, nested tasks, cancelling single tasks, user code and large data beside calls.
LEVEL_0_2 = 2
#: The feature level itself, long leases, checkpoints, signals, and ranges of memory.
LEVEL_0_4 = 4
LEVEL_0_5 = 5
#: The level of this release.
CURRENT_LEVEL = LEVEL_0_5
#: The version that 0.1, 0.2 and 0.3 all report. They can be told apart only by what else they send.
UNNUMBERED = "0.1.0"

_LEVELS_PER_MAJOR = 100


@lru_cache(maxsize=64)
def level_of_release(version: str) -> int:
    """Returns the level of a version such as `0.4.1`, and the lowest level for a text that is no version."""
    match = re.match(r"([0-9]{1,3})\.([0-9]{1,2})", version)
    if match is None:
        return LEVEL_0_1
    return max(LEVEL_0_1, int(match[1]) * _LEVELS_PER_MAJOR + int(match[2]))


def release_of_level(level: int) -> str:
    """Returns the first release that has a level, such as `0.4`."""
    major, minor = divmod(level, _LEVELS_PER_MAJOR)
    return f"{major}.{minor}"
