"""Unpacks the archive of a layer into numbered files and a list of entries. No name in the archive becomes a path."""

from __future__ import annotations

import gzip
import json
import os
import re
import shutil
import tarfile
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Literal, NamedTuple, cast

from compression import zstd

from depalma.common.images.errors import ImageError
from depalma.common.images.manifests import PIECE_BYTES
from depalma.model.software.images import MAX_LAYER_BYTES
from depalma.model.text.amounts import size_text

MAX_ENTRIES = 2_000_000
_ENTRIES = "entries"
_GZIP_MAGIC = b"\x1f\x8b"
#: A stream of zstd begins with a frame of data, or with a skippable frame.
_ZSTD_MAGIC = re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
_MAGIC_BYTES = 4
_BLOCK_BYTES = 4096
_LATEST_MTIME = 1 << 33
_DAMAGE = (tarfile.TarError, gzip.BadGzipFile, zlib.error, zstd.ZstdError, EOFError, ValueError, OverflowError)

EntryKind = Literal["file", "directory", "symlink", "hardlink", "fifo", "device"]
_KINDS: dict[bytes, EntryKind] = {
    tarfile.DIRTYPE: "directory", tarfile.SYMTYPE: "symlink", tarfile.LNKTYPE: "hardlink", tarfile.FIFOTYPE: "fifo",
    tarfile.CHRTYPE: "device", tarfile.BLKTYPE: "device",
}  # fmt: skip


class Entry(NamedTuple):
    """A member of a layer's archive."""

    kind: EntryKind
    path: str
    target: str  #: of a link; for a file, the name of its contents in the layer's directory
    mode: int
    mtime: int


def unpack_layer(archive: IO[bytes], directory: Path, before_writing: Callable[[int], object]) -> int:
    """Fills a directory, and returns the disk space used. Errors: ImageError, OSError.

    `before_writing` is told the size of each file, and may refuse it by an exception.
    """
    total_bytes = 0
    try:
        with _decompressed(archive) as plain, (directory / _ENTRIES).open("w") as entries:
            for number, (members, member) in enumerate(_members(plain)):
                total_bytes += member.size + -member.size % _BLOCK_BYTES
                if member.size < 0 or total_bytes > MAX_LAYER_BYTES or number >= MAX_ENTRIES:
                    raise ImageError(f"a layer holds more than {size_text(MAX_LAYER_BYTES)} or {MAX_ENTRIES} files")
                entry = _entry_of(member, number)
                if entry.kind == "file":
                    before_writing(member.size)
                    _write(cast("IO[bytes]", members.extractfile(member)), f"{directory}/{entry.target}", entry)
                entries.write(json.dumps(entry) + "\n")
    except ImageError:
        raise
    except _DAMAGE as error:
        raise ImageError(f"a layer is not a valid tar archive: {error}") from None
    return total_bytes


def entries_of(directory: Path) -> Iterator[Entry]:
    """Yields the entries of an unpacked layer, in the order of its archive. Errors: OSError."""
    with (directory / _ENTRIES).open() as lines:
        for line in lines:
            yield Entry(*json.loads(line))


def _members(plain: IO[bytes]) -> Iterator[tuple[tarfile.TarFile, tarfile.TarInfo]]:
    """Yields each member with its archive. As in Docker, the data may be empty, or end without the last padding."""
    if not plain.read(1):
        return
    plain.seek(0)
    with tarfile.open(fileobj=plain, mode="r:") as members:
        for member in iter(members.next, None):
            members.members.clear()  # type: ignore[attr-defined]  # tarfile would remember every member.
            yield members, member
            padding_bytes = members.offset - plain.tell()
            if 0 < padding_bytes < tarfile.BLOCKSIZE and len(plain.read(padding_bytes)) < padding_bytes:
                return
    if plain.read(PIECE_BYTES).strip(b"\0"):  # tarfile takes a damaged header for the end.
        raise tarfile.ReadError("a header is damaged")


def _decompressed(archive: IO[bytes]) -> IO[bytes]:
    """Returns a reader of the archive's plain bytes, detecting gzip and zstd by their magic numbers.

    The media type is ignored, so that one digest gives all users the same files.
    """
    magic = archive.read(_MAGIC_BYTES)
    archive.seek(0)
    if magic.startswith(_GZIP_MAGIC):
        return cast("IO[bytes]", gzip.GzipFile(fileobj=archive))
    return cast("IO[bytes]", zstd.ZstdFile(archive)) if _ZSTD_MAGIC.match(magic) else archive


def _entry_of(member: tarfile.TarInfo, number: int) -> Entry:
    """Converts a tar member into a layer's entry, with a safe mode and time. A file is stored under `number`."""
    kind = _KINDS.get(member.type, "file")
    # The task's account owns everything and stands in for root, so it may do whatever anybody may.
    # Set-uid and set-gid bits would lend out the agent's account.
    own_bits = 0o700 if kind == "directory" else 0o500 if member.mode & 0o111 else 0o400
    mtime = int(min(max(member.mtime, 0), _LATEST_MTIME))
    target = str(number) if kind == "file" else member.linkname
    return Entry(kind, member.name, target, member.mode & 0o1777 | own_bits, mtime)


def _write(contents: IO[bytes], path: str, entry: Entry) -> None:
    with contents, open(path, "xb") as file:
        shutil.copyfileobj(contents, file, PIECE_BYTES)
        file.flush()
        os.chmod(file.fileno(), entry.mode)
        os.utime(file.fileno(), (entry.mtime, entry.mtime))  # Python compares this time with its .pyc files.
