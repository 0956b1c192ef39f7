"""Warns if a job's own variables or start directory put modules of its image before its added packages.

The installer cannot tell, because jobs that differ in these share its layer. This runs in the agent, outside the image.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from pathlib import Path

from depalma.agent.images.installed_packages import SHIPPED_BY_ACCIDENT
from depalma.agent.images.layers import entries_of
from depalma.agent.monitor.image_roots import MAX_ENTRIES

_MODULE_FILE = r"(?:\.py|\.pyc|(?:\.[\w-]+)?\.so)"
_ADDED_MODULE = re.compile(rf"(.*/(?:site|dist)-packages)/(\w+)(?:/__init__)?{_MODULE_FILE}", re.ASCII)
_MODULE_OR_DIRECTORY = re.compile(rf"(\w+)({_MODULE_FILE})?", re.ASCII)
_MOST_NAMED, _MOST_CHARACTERS = 3, 300
_MOST_LINKS = 40


def hiding_warning(root: Path, layer: Path, of_job: Mapping[str, str], start: str) -> str:
    """Returns the warning for a job with the variables `of_job`, or an empty string.

    `layer` has the added packages. `start` is the directory of the image in which a command starts, if any.
    """
    if not (start or of_job.keys() & {"PYTHONPATH", "PYTHONUSERBASE", "HOME"}):
        return ""
    try:
        sites = _added_modules(layer, layer.stat().st_mtime_ns)
    except OSError:  # The image has been evicted since the attempt ended.
        return ""
    found: list[str] = []
    for site, names in sites.items():
        directories = dict.fromkeys(_resolved(root, path) for path in _earlier_directories(site, of_job, start))
        for directory in (each for each in directories if each not in ("", site)):
            found += _modules_in(root, directory, names)
    if not found:
        return ""
    more = f" and {len(found) - _MOST_NAMED} more" if found[_MOST_NAMED:] else ""
    named = re.sub(r"[^ -~]", "?", ", ".join(found[:_MOST_NAMED]))[:_MOST_CHARACTERS]
    return (
        f"Python may import the image's {named}{more} in place of the added packages, "
        "because the job's variables or its start directory lead there first"
    )


@lru_cache(maxsize=64)
def _added_modules(layer: Path, _unpacked_ns: int) -> dict[str, set[str]]:
    """Returns the top-level modules in a layer by their directory. A layer that is made anew has another time."""
    found: dict[str, set[str]] = {}
    for entry in entries_of(layer):
        if (match := _ADDED_MODULE.fullmatch(entry.path)) and match[2] not in SHIPPED_BY_ACCIDENT:
            found.setdefault(os.path.join("/", match[1]), set()).add(match[2])
    return found


def _earlier_directories(site: str, of_job: Mapping[str, str], start: str) -> Iterator[str]:
    """Yields the directories that a job puts before `site`. Relative ones are not the image's."""
    yield start
    yield from (os.path.join(start, entry) for entry in of_job.get("PYTHONPATH", "").split(":"))
    if base := of_job.get("PYTHONUSERBASE") or ("HOME" in of_job and f"{of_job['HOME']}/.local"):
        yield os.path.join(start, base, "lib", Path(site).parent.name, "site-packages")


def _resolved(root: Path, path: str) -> str:
    """Returns an absolute path without links, which are followed within the image; empty if there is no such path."""
    if not os.path.isabs(path):
        return ""
    resolved, pending, links = "/", path.split("/")[::-1], 0
    while pending and links <= _MOST_LINKS:
        step = os.path.normpath(os.path.join(resolved, pending.pop()))
        if os.path.islink(f"{root}{step}"):
            target = os.readlink(f"{root}{step}")
            pending += target.split("/")[::-1]
            resolved, links = "/" if os.path.isabs(target) else resolved, links + 1
        elif os.path.lexists(f"{root}{step}"):
            resolved = step
        else:
            return ""
    return "" if pending else resolved


def _modules_in(root: Path, directory: str, names: set[str]) -> list[str]:
    """Returns the modules with these names. A directory without `__init__.py` hides nothing."""
    found = []
    with suppress(OSError), os.scandir(f"{root}{directory}") as entries:
        for entry in islice(entries, MAX_ENTRIES):
            path, match = os.path.join(directory, entry.name), _MODULE_OR_DIRECTORY.fullmatch(entry.name)
            if match and match[1] in names and (match[2] or _resolved(root, f"{path}/__init__.py")):
                found.append(path)
    return sorted(found)
