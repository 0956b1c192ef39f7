"""The usual header of a task's file: a short ASCII name, a mode, a size, and a time in an extended header.

`tarfile` takes longer for a header than all else takes for a small file. These are the same bytes, and every other
header is left to `tarfile`.
"""

from __future__ import annotations

import re
import tarfile

USUAL_BYTES = 3 * tarfile.BLOCKSIZE
#: What follows the type in a block, without a link, an owner or a prefix.
_REST = (bytes(tarfile.LENGTH_LINK) + tarfile.POSIX_MAGIC).ljust(355, b"\0")
_SUM_OF_REST = sum(b" " * 8 + _REST)  # The checksum itself counts as spaces.
_TIME = re.compile(rb"[0-9]{2} mtime=([0-9]{1,19}\.[0-9]{9})\n")
_FIELDS = re.compile(rb"(?s)(.{100})([0-7]{7}).{17}([0-7]{11})")


def usual_header(name: str, mode: int, size_bytes: int, mtime: str) -> bytes | None:
    """Returns the header of a regular file; None if the name or the size does not fit into the usual one."""
    if not name.isascii() or len(name) > tarfile.LENGTH_NAME or size_bytes >= 8**11:
        return None
    record = f"{len(mtime) + 10} mtime={mtime}\n".encode()
    extended = _block(b"././@PaxHeader", 0, len(record), tarfile.XHDTYPE) + record.ljust(tarfile.BLOCKSIZE, b"\0")
    return extended + _block(name.encode(), mode, size_bytes, tarfile.REGTYPE)


def usual_member(head: bytes) -> tarfile.TarInfo | None:
    """Returns the member of untrusted bytes if they are exactly what `usual_header` makes of it; else None."""
    time, fields = _TIME.match(head, tarfile.BLOCKSIZE), _FIELDS.match(head, 2 * tarfile.BLOCKSIZE)
    if not (time and fields):
        return None
    member, mtime = tarfile.TarInfo(fields[1].partition(b"\0")[0].decode("latin-1")), time[1].decode()
    member.mode, member.size, member.pax_headers = int(fields[2], 8), int(fields[3], 8), {"mtime": mtime}
    return member if usual_header(member.name, member.mode, member.size, mtime) == head else None


def _block(name: bytes, mode: int, size_bytes: int, kind: bytes) -> bytes:
    numbers = b"%07o\x000000000\x000000000\x00%011o\x0000000000000\x00" % (mode, size_bytes)
    checksum = sum(name + numbers + kind) + _SUM_OF_REST
    return b"%b%b%06o\0 %b%b" % (name.ljust(tarfile.LENGTH_NAME, b"\0"), numbers, checksum, kind, _REST)
