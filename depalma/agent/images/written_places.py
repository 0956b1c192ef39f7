"""Makes an image read-only, except where writes are kept or are meant to be lost. It runs in the launcher.

The alternative is to search a writable root for results afterwards, which takes a guess at what a result is.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from depalma.agent.monitor import namespaces
from depalma.agent.monitor.image_roots import OUTSIDE, OWN_DIRECTORY

_TEMPORARY = ("/tmp", "/var/tmp", "/var/cache", "/run", OWN_DIRECTORY)
#: These variables name further temporary places, which are made if the image lacks them.
_NAMING_TEMPORARY = ("HOME", "TMPDIR", "XDG_CACHE_HOME")
#: These stay read-only for a command that starts in `/`. The launcher itself writes to some of them.
_OF_THE_SYSTEM = ("/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/proc", "/sbin", "/sys", "/usr", "/var")


def is_in_image(path: str) -> bool:
    """Returns whether a directory is the image's and not the host's, or would be if it were made."""
    while not os.path.isdir(path):
        path = os.path.dirname(os.path.abspath(path))
    return os.stat(path).st_dev == os.stat("/").st_dev


def is_lasting_home(home: str, variables: Mapping[str, str]) -> bool:
    """Returns whether a home is in the image, and neither holds nor lies in a temporary place that can be seen."""
    named = [variables.get(name, "") for name in _NAMING_TEMPORARY if name != "HOME"]
    places = [os.path.realpath(path) for path in (*_TEMPORARY, *named) if os.path.isabs(path)]
    overlaps = (
        f"{home}/".startswith(f"{path}/") or (path.startswith(f"{home}/") and not path.startswith(f"{home}/."))
        for path in places
    )
    return home != "/" and is_in_image(home) and not any(overlaps)


def protect_root(variables: Mapping[str, str], start: str, *, keeps_start: bool) -> list[str]:
    """Returns the directories whose files are no results, even below `start`. Errors: OSError.

    `start` is the directory of the image in which the process starts, if any. It is writable only if it is kept.
    """
    named = [variables[name] for name in _NAMING_TEMPORARY if os.path.isabs(variables.get(name, ""))]
    for path in filter(is_in_image, named):
        if not os.path.lexists(path):
            os.makedirs(path)
    is_writable = dict.fromkeys(map(os.path.realpath, (*_TEMPORARY, *named)), True) | {"/": False, OUTSIDE: False}
    if start == "/":
        is_writable |= dict.fromkeys(map(os.path.realpath, _OF_THE_SYSTEM), False)
    if start:
        is_writable[start] = keeps_start
    places = sorted(path for path in is_writable if os.path.isdir(path) and is_in_image(path))
    # A new mount is as writable as the one around it, so all of them are made first.
    for path in places[1:]:
        namespaces.show(os.open(path, os.O_PATH), path, namespaces.SHARED)
    for path in places:
        if not is_writable[path]:
            namespaces.make_read_only(path)
    return list(is_writable)
