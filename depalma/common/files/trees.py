"""The format of a tree: a directory as one chunked blob (docs/adr/0044).

```
chunks of the large files, by name | listing, pack | listing, pack | … | table of contents
                                   |<-------------------- the index ------------------->|
```

A listing has the entries of about a hundred files, and the pack after it has the contents of the small ones among them.
Listings form layers, each sorted by name, and an entry replaces that of the same name in a lower layer. So a new
version can keep all chunks of the last one, even if its changes are scattered over every pack.

Fields are only added at the end of `Entry` and `Contents`, with defaults, so that stored trees stay readable.
Whoever reads a tree trusts nothing in it.
"""

from __future__ import annotations

import heapq
import posixpath
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from itertools import groupby
from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec import Meta, Struct

from depalma.common.files import links, names, sparse
from depalma.common.files.globs import matches, means_all_files
from depalma.common.files.writer import Attributes
from depalma.errors import ArchiveError
from depalma.model.data.manifests import Chunk, Manifest, chunk_hash

#: Smaller files are packed, since a chunk of their own would cost more than 1 % of their size in each manifest.
LARGE_BYTES = 4096
MAX_LAYERS = 16
#: Every pack begins with this, because a chunk cannot be empty.
PACK_START = b"P"

_Count = Annotated[int, Meta(ge=0)]
#: As many links in a row as Linux follows.
_MOST_LINKS = 40


class Kind(IntEnum):
    """What an entry stands for."""

    FILE = 0
    PROGRAM = 1  #: an executable file
    DIRECTORY = 2
    LINK = 3
    REMOVED = 4  #: hides the entry of a lower layer


class Entry(Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """A path in a tree."""

    name: str  #: see `names.escaped`
    kind: Kind
    size_bytes: _Count = 0  #: of the contents that are stored
    fingerprint: bytes = b""  #: of these contents; see `fingerprint_of`
    link: str = ""  #: the text of a link
    mode: _Count | None = None
    modified_ns: int | None = None
    same_file: str = ""  #: of a hard link, the name of the file's first entry; a compact one has no contents
    sparse_extents: sparse.Extents = ()  #: where the contents belong, if holes were omitted
    odd_link: str = ""  #: instead of `link`, the escaped text of a link that is not printable

    @property
    def path(self) -> str:
        """The entry's name as the file system has it, without escapes."""
        return names.unescaped(self.name)

    @property
    def link_text(self) -> str:
        """The text of a link as the file system has it."""
        return self.link or names.unescaped(self.odd_link)

    @property
    def extents(self) -> sparse.Extents:
        """Where in the file the stored bytes belong."""
        return self.sparse_extents or sparse.whole(self.size_bytes)

    @property
    def attributes(self) -> Attributes:
        """The entry's mode and time. An entry without a stored mode gets 644 if it is a plain file, and else 755."""
        usual_mode = 0o644 if self.kind == Kind.FILE else 0o755
        return Attributes(usual_mode if self.mode is None else self.mode, self.modified_ns)

    @property
    def is_compact(self) -> bool:
        """Whether the entry omits holes or the contents of a hard link."""
        return bool(self.sparse_extents or (self.same_file and not self.fingerprint))

    @property
    def is_file(self) -> bool:
        """Whether the entry is a regular file, executable or not."""
        return self.kind <= Kind.PROGRAM

    @property
    def is_large(self) -> bool:
        """Whether the file has chunks of its own, instead of a place in a pack."""
        return self.size_bytes >= LARGE_BYTES

    @property
    def packed_bytes(self) -> int:
        """How many bytes the file takes in its pack."""
        return 0 if self.is_large else self.size_bytes


class Contents(Struct, frozen=True, array_like=True):
    """The table of contents, which is the last chunk."""

    format: Literal["tree 1", "tree 2"]  #: the second if an entry is compact
    layers: Annotated[list[_Count], Meta(max_length=MAX_LAYERS)]  #: the number of listings in each, the lowest first
    has_attributes: bool = False  #: whether the fields of entries from `mode` on are valid
    is_snapshot: bool = False  #: tasks get only copies of it, so a host does not make it read-only


class Member(NamedTuple):
    """An entry, and where its contents are."""

    entry: Entry
    chunks: range  #: those of a large file; else its pack
    offset: int = 0  #: of a small file in its pack


def fingerprint_of(chunk_hashes: Iterable[bytes]) -> bytes:
    """Returns what identifies the contents of a file. A small file counts as one chunk."""
    return chunk_hash(b"".join(chunk_hashes))[:20]


class Tree:
    """Reads the index of a tree. `read` returns the verified bytes of a chunk. Errors of all methods: ArchiveError."""

    def __init__(self, manifest: Manifest, read: Callable[[Chunk], bytes]) -> None:
        """Reads only the last chunk, the table of contents, which says where the index begins."""
        self.manifest = manifest
        self._read = read
        try:
            self.contents = msgspec.msgpack.decode(read(manifest[len(manifest) - 1]), type=Contents)
        except (msgspec.MsgspecError, IndexError, UnicodeDecodeError) as error:
            raise ArchiveError(f"blob {manifest.digest[:12]} is not a stored directory") from error
        self.layers = self.contents.layers
        #: The numbers of the chunks of the index.
        self.index = range(len(manifest) - 1 - 2 * sum(self.layers), len(manifest))
        if self.index.start < 0:
            raise _damaged("its table of contents names more chunks than there are")

    @property
    def listings(self) -> range:
        """The numbers of the chunks that list the entries. In the index they alternate with packs of small files."""
        return self.index[:-1:2]

    def members(self) -> Iterator[Member]:
        """Yields the validated members in order of their names.

        Each lies in a directory that came before it, and so never behind a link.
        """
        directories = {""}
        next_chunk = 0
        for member in self._topmost():
            entry = member.entry
            problem = _entry_problem(entry)
            if problem or entry.name.rpartition("/")[0] not in directories:
                raise _damaged(f"{entry.name[:200]!r}: {problem or 'it lies in no directory'}")
            if entry.kind == Kind.DIRECTORY:
                directories.add(entry.name)
            if entry.is_large:
                chunks = self._chunks_of(entry, next_chunk)
                next_chunk = chunks.stop
                yield Member(entry, chunks)
            else:
                yield member
        if next_chunk != self.index.start:
            raise _damaged("some of its chunks belong to no file")

    def _chunks_of(self, entry: Entry, first: int) -> range:
        """Returns the numbers of a large file's chunks from `first` on, after checking its size and fingerprint."""
        hashes: list[bytes] = []
        size_bytes = 0
        while size_bytes < entry.size_bytes and first + len(hashes) < self.index.start:
            chunk = self.manifest[first + len(hashes)]
            hashes.append(chunk.hash)
            size_bytes += chunk.size_bytes
        if size_bytes != entry.size_bytes or fingerprint_of(hashes) != entry.fingerprint:
            raise _damaged(f"{entry.name!r} does not match its chunks")
        return range(first, first + len(hashes))

    def _topmost(self) -> Iterator[Member]:
        """Yields the newest version of each entry that is not removed, by merging the sorted layers.

        Only one listing of each layer is in memory at a time.
        """
        layers, rest = [], self.listings
        for count in self.layers:
            layers.append(self._layer(rest[:count]))
            rest = rest[count:]
        # Among equal names, `merge` keeps the order of the layers.
        for _, versions in groupby(heapq.merge(*layers, key=_name_of), key=_name_of):
            *_, topmost = versions
            if topmost.entry.kind != Kind.REMOVED:
                yield topmost

    def _layer(self, listings: range) -> Iterator[Member]:
        """Yields the entries of one layer with their places in the packs, and checks that they are sorted by name."""
        last_name = ""
        for number in listings:
            try:
                entries = msgspec.msgpack.decode(self._read(self.manifest[number]), type=list[Entry])
            except (msgspec.MsgspecError, UnicodeDecodeError) as error:
                raise _damaged(f"a listing cannot be read: {error}") from error
            if not self.contents.has_attributes:
                # A layer without attributes outdates the times and hard links of lower ones.
                entries = [Entry(one.name, one.kind, one.size_bytes, one.fingerprint, one.link) for one in entries]
            pack, offset = range(number + 1, number + 2), len(PACK_START)
            if offset + sum(entry.packed_bytes for entry in entries) != self.manifest.size_of(pack):
                raise _damaged("a listing does not match its pack")
            for entry in entries:
                if entry.name <= last_name:
                    raise _damaged(f"{entry.name[:200]!r} is out of order")
                yield Member(entry, pack, offset)
                last_name, offset = entry.name, offset + entry.packed_bytes


def _entry_problem(entry: Entry) -> str:
    """Returns why an entry of an untrusted tree is invalid; empty if it is valid."""
    path = entry.path
    if names.escaped(path) != entry.name:  # Otherwise two entries could name one path.
        return "its name is not escaped properly"
    is_bad_link = entry.kind == Kind.LINK and (not entry.link_text or "\0" in entry.link_text)
    if is_bad_link or (entry.size_bytes and not entry.is_file):
        return "it is neither a file, a directory nor a link"
    extents = entry.sparse_extents
    if extents and (not sparse.are_in_order(extents) or sum(length for _, length in extents) != entry.size_bytes):
        return "its holes do not match its contents"
    return names.path_problem(path)


def _name_of(member: Member) -> str:
    return member.entry.name


def _damaged(why: str) -> ArchiveError:
    return ArchiveError(f"the stored directory is damaged: {why}")


class TreeIndex:
    """Finds the members of a tree by name. It needs the tree's listings, and no contents. Errors: ArchiveError."""

    def __init__(self, tree: Tree) -> None:
        self.manifest = tree.manifest
        self._members = {member.entry.name: member for member in tree.members()}
        self._names = list(self._members)  #: sorted

    def members(self) -> Iterable[tuple[str, Member]]:
        """Returns all members with their names, and hard links as their files."""
        return ((name, self._with_contents(member)) for name, member in self._members.items())

    def matching(self, glob: str, *, all_files: bool = False) -> Iterator[str]:
        """Yields in order the paths of the files and directories that a shell would match, with no final slash.

        A link counts as what it leads to, but is not searched. `all_files` gives hidden files too, and no directories.
        """
        takes_files, takes_directories = not glob.endswith("/"), not (all_files or means_all_files(glob))
        glob = f"{glob}/*" if glob.rpartition("/")[2] == "**" else glob.rstrip("/")
        for name, member in self._members.items():
            target = self._resolved(name)
            is_wanted = target is not None and (takes_files if target.entry.is_file else takes_directories)
            if is_wanted and matches(member.entry.path, glob, hides_dots=not all_files):
                yield member.entry.path

    def members_at(self, paths: Iterable[str]) -> dict[str, Member]:
        """Returns what a task gets that is given these paths, by the path at which it finds each.

        A directory brings all that is below it. A link that is named itself, and any hard link, becomes its file.
        Errors: KeyError with a path that the tree lacks.
        """
        found: dict[str, Member] = {}
        for path in paths:
            top = self._resolved(names.escaped(path))
            if top is None:
                raise KeyError(path)
            found[path] = top
            # "0" follows "/" among the characters.
            first, stop = (bisect_left(self._names, top.entry.name + end) for end in "/0")
            for member in map(self._members.__getitem__, self._names[first:stop]):
                below = posixpath.join(path, member.entry.path.removeprefix(f"{top.entry.path}/"))
                found[below] = self._with_contents(member)
        return found

    def _resolved(self, name: str) -> Member | None:
        """Returns the file or directory that a name leads to; None if there is none in the tree."""
        member = self._members.get(name)
        for _ in range(_MOST_LINKS):
            if member is None or member.entry.kind != Kind.LINK:
                return member and self._with_contents(member)
            member = self._members.get(names.escaped(links.target_of(member.entry.path, member.entry.link_text) or ""))
        return None

    def _with_contents(self, member: Member) -> Member:
        """Returns the member that stores a file's contents, which of a hard link is the first one."""
        return self._members.get(member.entry.same_file, member)
