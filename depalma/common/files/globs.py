"""The patterns by which a job names files. Workers use them too, so this needs only the standard library."""

from __future__ import annotations

import unicodedata
from fnmatch import fnmatchcase


def matches(name: str, glob: str, *, hides_dots: bool = False) -> bool:
    """Returns whether a glob matches a whole relative path. `*` and `?` stay within a name, and `**` is any depth.

    With `hides_dots`, only a leading dot matches a leading dot, as in a shell. That is for patterns which make tasks.
    Those which keep or send files take hidden ones too, since a file that they missed would be lost.
    """
    path, parts = (unicodedata.normalize("NFC", text).split("/") for text in (name, glob))
    hidden = {place for place, own in enumerate(path) if own.startswith(".")} if hides_dots else set()
    ends = {0}  #: the numbers of parts of the path that the glob so far can match
    for part in parts:
        if part == "**":
            for place in range(len(path)):
                if place in ends and place not in hidden:
                    ends.add(place + 1)
        else:
            starts = ends if part.startswith(".") else ends - hidden
            ends = {start + 1 for start in starts if start < len(path) and fnmatchcase(path[start], part)}
    return len(path) in ends


def means_all_files(glob: str) -> bool:
    """Returns whether a pattern that makes tasks gives no directories, since each would hold other matches."""
    return f"/{glob}".endswith(("/**", "/**/*"))
