"""The program that stamps paths: it hashes the names, sizes and times below each. Standard library only.

Started by file name as `stamping.py QUESTION ANSWER STAMP_BYTES`, in the user's sandbox, since only that has the tasks'
view and rights, and since a file server may hang. The first file holds `marshal` data: a list of paths, each with
whether it is a Python interpreter, and whether caches are to be passed over. The second gets their stamps.
"""

from __future__ import annotations

import ctypes
import hashlib
import marshal
import os
import stat
import struct
import sys
from collections.abc import Iterator

if __name__ == "__main__":  # started isolated (-I -S): the package is found above this file
    sys.path.insert(0, os.path.abspath(f"{__file__}/../../../.."))

from depalma.agent.monitor.python_paths import python_paths

#: See statx(2). NFS would otherwise answer from its cache, which misses the edits of the last minute.
_AT_CWD, _NO_FOLLOW, _FORCE_SYNC, _TYPE_TIME_AND_SIZE = -100, 0x100, 0x2000, 0x241
_MODE_SIZE_AND_TIME = struct.Struct("=28xH10xQ64xqI")
_status = ctypes.create_string_buffer(256)
_statx = ctypes.CDLL(None).statx


def _entries(top: bytes, flags: int) -> Iterator[tuple[object, ...]]:
    """Yields what counts of a path and of all that is below it. Only `top` itself is followed if it is a link.

    What cannot be looked at cannot be read by a task either, so only its name counts.
    """
    names = [b""]
    while names:
        name = names.pop()
        path = top + name
        if _statx(_AT_CWD, path, flags | (_NO_FOLLOW if name else 0), _TYPE_TIME_AND_SIZE, _status):
            yield (name,)
            continue
        mode, *size_and_time = _MODE_SIZE_AND_TIME.unpack_from(_status)
        try:
            if stat.S_ISDIR(mode):
                # Python writes compiled modules whenever it likes, and checks them against their sources.
                names += sorted(b"%s/%s" % (name, each) for each in os.listdir(path) if each != b"__pycache__")
                yield name, b"/"
            else:
                yield name, os.readlink(path) if stat.S_ISLNK(mode) else size_and_time
        except OSError:
            yield (name,)


def stamp(path: bytes, size_bytes: int, *, is_python: bool, is_uncached: bool) -> bytes:
    """Returns the stamp of a path; zeros if it is not an absolute path that exists."""
    if not (path.startswith(b"/") and os.path.exists(path)):
        return bytes(size_bytes)
    digest = hashlib.blake2b(digest_size=size_bytes)
    for top in python_paths(os.fsdecode(path)) if is_python else [path]:
        for entry in _entries(os.fsencode(top), _FORCE_SYNC if is_uncached else 0):
            digest.update(repr(entry).encode())
    return digest.digest()


if __name__ == "__main__":
    with open(sys.argv[1], "rb") as question, open(sys.argv[2], "wb") as answer:
        for path, is_python, is_uncached in marshal.load(question):
            answer.write(stamp(path, int(sys.argv[3]), is_python=is_python, is_uncached=is_uncached))
