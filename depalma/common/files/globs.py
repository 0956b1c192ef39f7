"""The patterns by which a job names its outputs. Workers use them too, so this needs only the standard library."""

from __future__ import annotations

import unicodedata
from fnmatch import fnmatchcase


def matches(name: str, glob: str) -> bool:
    """Returns whether a glob matches a whole relative path. `*` and `?` stay within a name, and `**` is any depth."""
    path, parts = (unicodedata.normalize("NFC", text).split("/") for text in (name, glob))
    ends = {0}  #: the numbers of parts of the path that the glob so far can match
    for part in parts:
        if part == "**":
            ends = set(range(min(ends), len(path) + 1)) if ends else ends
        else:
            ends = {end + 1 for end in ends if end < len(path) and fnmatchcase(path[end], part)}
    return len(path) in ends
