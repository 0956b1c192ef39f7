"""The program that stamps paths: it hashes the names, sizes and times below each. Standard library only.

Started by file name as `stamping.py QUESTION ANSWER`, in the user's sandbox, since only that has the tasks' view and
rights, and since a file server may hang. The first file holds `marshal` data: a list of paths, each with whether it is
a Python interpreter, and whether caches are to be passed over. The second gets the JSON of what `look` finds of each.
"""

from __future__ import annotations

import ctypes
import hashlib
import json
import marshal
import os
import stat
import struct
import sys
from binascii import b2a_base64
from collections.abc import Iterator

if __name__ == "__main__":  # started isolated (-I -S): the package is found above this file
    sys.path.insert(0, os.path.abspath(f"{__file__}/../../../.."))

from depalma.agent.monitor.python_paths import python_paths
from depalma.agent.monitor.system_paths import KERNEL, SOFTWARE

#: See statx(2). NFS would otherwise answer from its cache, which misses the edits of the last minute.
_AT_CWD, _NO_FOLLOW, _FORCE_SYNC, _TYPE_TIME_AND_SIZE = -100, 0x100, 0x2000, 0x241
_MODE_SIZE_AND_TIME = struct.Struct("=28xH10xQ64xqI")
_status = ctypes.create_string_buffer(256)
_statx = ctypes.CDLL(None).statx


def _entries(top: bytes, flags: int, links: list[bytes]) -> Iterator[tuple[object, ...]]:
    """Yields what counts of a real path and of all that is below it, and adds the links there to `links`.

    What cannot be looked at cannot be read by a task either, so only its name counts.
    """
    names = [b""]
    while names:
        name = names.pop()
        path = top + name
        if _statx(_AT_CWD, path, flags | _NO_FOLLOW, _TYPE_TIME_AND_SIZE, _status):
            yield (name,)
            continue
        mode, *size_and_time = _MODE_SIZE_AND_TIME.unpack_from(_status)
        try:
            if stat.S_ISDIR(mode):
                # Python writes compiled modules whenever it likes, and checks them against their sources.
                names += sorted(b"%s/%s" % (name, each) for each in os.listdir(path) if each != b"__pycache__")
                yield name, b"/"
            elif stat.S_ISLNK(mode):
                links.append(path)
                yield name, os.readlink(path)
            else:
                yield name, size_and_time
        except OSError:
            yield (name,)


def _is_within(path: bytes, directories: set[bytes]) -> bool:
    while path not in directories:
        if path == b"/":
            return False
        path = os.path.dirname(path)
    return True


def look(path: bytes, *, is_python: bool, is_uncached: bool) -> tuple[str, str, list[str]] | None:
    """Returns a hash of the files at a path, one of the real names that links lead to, and those that lie elsewhere.

    These are in Base64, since a name need not be UTF-8. The hashes are empty for a path that its directory lacks.
    Without that directory, the result is None.
    """
    if not (path.startswith(b"/") and os.path.isdir(os.path.dirname(path))):
        return None
    if not os.path.exists(path):
        return None if is_python else ("", "", [])
    named = map(os.fsencode, python_paths(os.fsdecode(path))) if is_python else [path]
    tops = [os.path.realpath(one) for one in named]
    files, names, own = hashlib.blake2b(), hashlib.blake2b(repr(tops).encode()), len(tops)
    known = {*tops, *map(os.fsencode, (*SOFTWARE, *KERNEL))}
    for top in tops:  # The list grows meanwhile.
        links: list[bytes] = []
        for entry in _entries(top, _FORCE_SYNC if is_uncached else 0, links):
            files.update(repr(entry).encode())
        for target in map(os.path.realpath, links):
            names.update(target + b"\0")
            if not _is_within(target, known):
                known.add(target)
                tops.append(target)
    return files.hexdigest(), names.hexdigest(), [b2a_base64(top, newline=False).decode() for top in tops[own:]]


if __name__ == "__main__":
    with open(sys.argv[1], "rb") as question, open(sys.argv[2], "w") as answer:
        asked = marshal.load(question)
        json.dump([look(path, is_python=python, is_uncached=uncached) for path, python, uncached in asked], answer)
