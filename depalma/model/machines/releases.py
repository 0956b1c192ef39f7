"""Which releases work together. [pure]

A release is the first two numbers of a version. All masters run one release. They serve clients and agents of that
release and of the one before, whose agents only finish what they run (docs/adr/0070-releases-do-not-mix.md).
"""

from __future__ import annotations

import re
from functools import lru_cache

from depalma import __version__
from depalma.model.text.characters import ascii_int

_MINORS_PER_MAJOR = 100


@lru_cache(maxsize=64)
def release_of(version: str) -> int:
    """Returns the number of a version's release: 7 for `0.7.1`, and 0 for a text that is no version."""
    match = re.match(r"([0-9]{1,3})\.([0-9]{1,2})", version)
    return ascii_int(match[1]) * _MINORS_PER_MAJOR + ascii_int(match[2]) if match else 0


def release_name(release: int) -> str:
    """Returns how users know the release with this number, such as `0.7`."""
    major, minor = divmod(release, _MINORS_PER_MAJOR)
    return f"{major}.{minor}"


RELEASE = release_of(__version__)
PREVIOUS_RELEASE = RELEASE - 1


def is_served(version: str) -> bool:
    """Returns whether the masters of this release serve a client or an agent of that version."""
    return release_of(version) in (RELEASE, PREVIOUS_RELEASE)
