"""The files of the audit log: one for each range of versions of the state that has entries. Everything blocks.

A file is named `BLOCK-FIRST-LAST-CHECKSUM`: its range, the times of its entries, and a checksum of them. So a search by
time opens no other files, and masters with the same names have the same entries.
"""

from __future__ import annotations

import logging
import math
import os
import re
import shutil
import zlib
from collections import Counter
from collections.abc import Iterable, Sequence
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

import msgspec

from depalma.common.files.durable import sync_to_disk
from depalma.master.jobarchive.files import BALLAST_BYTES
from depalma.master.jobarchive.replication import Checksums
from depalma.master.state.audit import AuditEntry

log = logging.getLogger(__name__)

BLOCK_VERSIONS = 4096
#: For replication.py a block is a piece, and so many form a section.
_SECTION_BLOCKS = 256
_NAME = re.compile(r"(\d+)-(\d+)-(\d+)-(\d+)(\.damaged)?")
_decode = msgspec.msgpack.Decoder(list[AuditEntry]).decode


class BlockFile(NamedTuple):
    """The parts of an audit file's name: its block of versions, the period of its entries, and their checksum."""

    block: int
    first_at: int
    last_at: int
    checksum: int


def merged(*lists: Iterable[AuditEntry]) -> list[AuditEntry]:
    """Returns the entries of several lists in order, without duplicates.

    The version alone does not identify an entry: a cluster that was restored twice may have two with one version.
    """
    return sorted(dict.fromkeys(entry for entries in lists for entry in entries), key=attrgetter("index", "at"))


def file_names(directory: Path) -> list[str]:
    """Returns the files of a directory that are not known to be damaged. Their contents never change."""
    return [path.name for path in directory.glob("*") if (match := _NAME.fullmatch(path.name)) and not match[5]]


class AuditFiles:
    """The files of the audit log in one directory, for one thread at a time. Errors of all methods: OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        #: more than one file of a block only after a crash between writing the new and removing the old one
        self._blocks: dict[int, set[BlockFile]] = {}
        self.damaged: set[BlockFile] = set()  #: set aside, and not yet replaced from another master
        directory.mkdir(mode=0o700, exist_ok=True)
        for match in filter(None, map(_NAME.fullmatch, os.listdir(directory))):
            file = BlockFile(*map(int, match.groups()[:4]))
            (self.damaged if match[5] else self._blocks.setdefault(file.block, set())).add(file)

    def names(self) -> list[BlockFile]:
        """Returns the files that are not known to be damaged."""
        return [file for files in self._blocks.values() for file in files]

    def read(self, block: int) -> list[AuditEntry]:
        """Returns the entries of a block, in order; sets a damaged file aside."""
        found = []
        for file in list(self._blocks.get(block, ())):
            try:
                found.append(_decode(zlib.decompress(self._path(file).read_bytes())))
            except (FileNotFoundError, zlib.error, msgspec.MsgspecError, UnicodeDecodeError) as error:
                log.error("%s is damaged (%s); the other masters are asked for it", self._path(file), error)
                # A missing file gets its `.damaged` marker too.
                self._path(file).touch()
                self._path(file).replace(self._path(file, ".damaged"))
                self._blocks[block].remove(file)
                self.damaged.add(file)
        return found[0] if len(found) == 1 else merged(*found)

    def add(self, entries: Iterable[AuditEntry]) -> None:
        """Stores entries durably; those that are there already stay as they are."""
        blocks: dict[int, list[AuditEntry]] = {}
        for entry in entries:
            blocks.setdefault(entry.index // BLOCK_VERSIONS, []).append(entry)
        for block, new in blocks.items():
            self._write(block, merged(self.read(block), new))

    def section_checksums(self) -> Checksums:
        """Returns the checksum of each section of blocks."""
        sums: Counter[int] = Counter()
        for file in self.names():
            sums[file.block // _SECTION_BLOCKS] += file.checksum
        return dict(sums)

    def piece_checksums(self, section: int) -> Checksums:
        """Returns the checksum of each block of a section."""
        blocks = (block for block, files in self._blocks.items() if files and block // _SECTION_BLOCKS == section)
        return {block: sum(file.checksum for file in self._blocks[block]) for block in blocks}

    def piece(self, number: int) -> bytes:
        """Returns the entries of a block, for another master."""
        return msgspec.msgpack.encode(self.read(number))

    def merge(self, pieces: Sequence[bytes]) -> None:
        """Adds another master's entries, and deletes the damaged files of their blocks."""
        for entries in filter(None, map(_decode, pieces)):
            self.add(entries)
            self._drop_damaged([file for file in self.damaged if file.block == entries[0].index // BLOCK_VERSIONS])

    def drop_before(self, at: float) -> None:
        """Removes the files whose entries are all older than `at`."""
        self._drop([file for file in self.names() if file.last_at < at])
        self._drop_damaged([file for file in self.damaged if file.last_at < at])

    def _write(self, block: int, entries: list[AuditEntry]) -> None:
        """Durably writes a new file for a block, and only then deletes its former files.

        Refuses on a nearly full disk.
        """
        data, times = msgspec.msgpack.encode(entries), [entry.at for entry in entries]
        file = BlockFile(block, int(min(times)), math.ceil(max(times)), zlib.crc32(data))
        if file in self._blocks.get(block, ()):
            return
        if (free_bytes := shutil.disk_usage(self._directory).free) < BALLAST_BYTES:
            raise OSError(f"{free_bytes >> 20} MiB are free, {BALLAST_BYTES >> 20} MiB are reserved for the log")
        new = self._directory / "new"
        with new.open("wb") as opened:
            opened.write(zlib.compress(data, 1))
            opened.flush()
            os.fsync(opened.fileno())
        new.replace(self._path(file))
        sync_to_disk(self._directory)
        self._blocks.setdefault(block, set()).add(file)
        self._drop(self._blocks[block] - {file})

    def _drop(self, files: Iterable[BlockFile]) -> None:
        for file in files:
            self._path(file).unlink(missing_ok=True)
            self._blocks[file.block].remove(file)
            if not self._blocks[file.block]:
                del self._blocks[file.block]

    def _drop_damaged(self, files: Iterable[BlockFile]) -> None:
        for file in files:
            self._path(file, ".damaged").unlink(missing_ok=True)
            self.damaged.remove(file)

    def _path(self, file: BlockFile, suffix: str = "") -> Path:
        return self._directory / ("-".join(map(str, file)) + suffix)
