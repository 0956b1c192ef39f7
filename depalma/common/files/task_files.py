"""Inputs, outputs and checkpoints: which files they consist of, and how these become an archive (docs/adr/0044).

Symbolic links are sent only if they stay among the files, so that nothing from outside is sent by mistake. What cannot
be sent is an error. Pipes, sockets and devices have no contents, and are skipped.
"""

from __future__ import annotations

import os
import re
import shutil
import tarfile
import time
import zlib
from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from pathlib import Path, PurePath
from typing import IO, Any, NamedTuple

from blake3 import blake3

from depalma.common.files import archive, links, names, walker
from depalma.common.files.archive import Limits
from depalma.common.files.globs import matches
from depalma.common.files.gzip_blocks import BLOCK_BYTES, GzipBlocks
from depalma.common.files.sparse import Extents, FileData
from depalma.common.files.walker import Found
from depalma.errors import ArchiveError
from depalma.model.data.checkpoints import OUTPUTS_DIRECTORY
from depalma.model.data.path_claims import OWN_DIRECTORY
from depalma.model.text.names import normalised

#: Only the disks limit the files of a task. The ratio is beyond what gzip can reach.
LIMITS = Limits(size_bytes=1 << 60, members=1 << 40, ratio=2000, depth=names.MAX_DEPTH, plain=False)
#: Writes through a memory map update the time of a file only after each write-back, which Linux does twice a minute.
_RECENT_S = 60.0
#: A block ends before one name in so many. A new or resized file then shifts only the bytes of its own block.
_NAMES_IN_BLOCK = 128
_REMEDY = "let the task remove such files, or replace links by copies (cp -L), before it saves or ends"
_WILDCARDS = frozenset("*?[")


class Aliased(NamedTuple):
    """A file or directory that tasks also find under a second path."""

    path: Path
    alias: str


Source = Path | Found | Aliased
#: A path in the archive, and what is there.
Member = tuple[str, Source]
#: What `hash_of` gives for some files, by their names.
Hashes = dict[str, bytes]


def hash_of(extents: Extents, pieces: Iterable[bytes]) -> bytes:
    """Hashes a file's data together with its extents, so that the holes of a sparse file need not be read."""
    digest = blake3(repr(extents).encode())
    for piece in pieces:
        digest.update(piece)
    return digest.digest()


def write_archive(
    members: Iterable[Member],
    target: IO[bytes],
    within: str = "",
    *,
    compress: bool = True,
    compact: bool = False,
    rereads_recent: bool = False,
    progress: Callable[[int], object] | None = None,
) -> Hashes:
    """Writes an archive to a seekable file, and returns the hashes of its files. Equal members give equal bytes.

    `within` and `compact` are for `walker.read_file`. With `rereads_recent`, a file that was modified lately is read
    twice, to notice writes that do not show in its time. A file that keeps changing is an error.
    `progress` is told how many bytes were read. Errors: ArchiveError that names the file; OSError.
    """
    packed = GzipBlocks(target, progress, compress=compress)
    packer = _Packer(packed, within, compact=compact, rereads_recent=rereads_recent)
    for name, source in sorted(members):
        if problem := names.path_problem(name):
            raise ArchiveError(f"{name[:200]!r}: {problem}")
        try:
            packer.add(name, source)
        except walker.Unreadable as error:
            raise ArchiveError(f"{name!r} {error}") from error
    packed.write(bytes(2 * tarfile.BLOCKSIZE))  # the end of a tar archive
    packed.finish(packer.contents.digest())
    return packer.hashes


class _Packer:
    """Writes the members of one archive."""

    def __init__(self, packed: GzipBlocks, within: str, *, compact: bool, rereads_recent: bool) -> None:
        self._packed = packed
        self._within = within
        self._compact = compact
        self._rereads_recent = rereads_recent
        self._first_names: dict[tuple[int, ...], str] = {}  #: of the files that have several, by inode
        #: Of all members: their names, kinds and bytes, and whether they may be executed. Times do not count.
        self.contents = blake3()
        self.hashes: Hashes = {}

    def add(self, name: str, source: Source) -> None:
        """Writes one file, directory or link to the archive. A file that changes meanwhile is read again.

        Errors: Unreadable, OSError.
        """
        headers = {}
        if isinstance(source, Aliased):
            source, headers[archive.ALIAS_HEADER] = source
        found = source if isinstance(source, Found) else walker.look_at(name, str(source))
        if zlib.crc32(name.encode(errors="replace")) % _NAMES_IN_BLOCK == 0:
            self._packed.end_block()
        if found.link or found.is_directory:
            kind = tarfile.SYMTYPE if found.link else tarfile.DIRTYPE
            self.contents.update(self._add_header(name, found.status, headers, kind, found.link))
            return
        take_back = self._packed.mark()

        def read(status: os.stat_result, data: FileData) -> tuple[os.stat_result, bytes]:
            """Writes the file to the archive. `read_file` calls this again if the file has changed meanwhile."""
            take_back()  # what an earlier try has written
            return status, self._add_file(name, status, dict(headers), data)

        may_grow = name.startswith(f"{OUTPUTS_DIRECTORY}/")  # A log of a running task never stands still.
        status, facts = walker.read_file(
            found.path, read, compact=self._compact, within=self._within, may_grow=may_grow
        )
        self.contents.update(facts + self.hashes[name])
        if inode := walker.shared_inode(status):
            self._first_names.setdefault(inode, name)

    def _add_file(self, name: str, status: os.stat_result, headers: dict[str, str], data: FileData) -> bytes:
        """Writes the header and the contents of a regular file, and notes its hash. Returns as `_add_header` does.

        A further hard link to a large file has no contents in a compact archive. Otherwise it has them, and a header
        that names the first link.
        """
        inode = walker.shared_inode(status)
        if inode and (first_name := self._first_names.get(inode)):
            if self._compact and data.size_bytes >= walker.COMPACT_FROM_BYTES:
                self.hashes[name] = self.hashes[first_name]
                return self._add_header(name, status, headers, tarfile.LNKTYPE, first_name)
            headers[archive.SAME_FILE_HEADER] = first_name
        if data.skips_holes:  # This is version 0.1 of GNU tar's format for sparse files.
            headers["GNU.sparse.size"] = str(status.st_size)
            headers["GNU.sparse.numblocks"] = str(len(data.extents))
            headers["GNU.sparse.map"] = ",".join(f"{offset},{length}" for offset, length in data.extents)
        facts = self._add_header(name, status, headers, tarfile.REGTYPE, size_bytes=data.size_bytes)
        if data.size_bytes >= BLOCK_BYTES:
            self._packed.end_block()  # so that the file has the same blocks wherever it is in an archive
        self.hashes[name] = digest = hash_of(data.extents, self._written(data))
        # Writes through a memory map may not show in the file's time.
        reads_twice = self._rereads_recent and status.st_mtime > time.time() - _RECENT_S
        if reads_twice and hash_of(data.extents, data.pieces()) != digest:
            raise walker.Changed
        return facts

    def _written(self, data: FileData) -> Iterator[bytes]:
        """Writes and yields a file's bytes, and then pads them. Raises `walker.Changed` if the file has shrunk."""
        size_bytes = 0
        for piece in data.pieces():
            self._packed.write(piece)
            size_bytes += len(piece)
            yield piece
        if size_bytes != data.size_bytes:
            raise walker.Changed
        self._packed.write(bytes(-size_bytes % tarfile.BLOCKSIZE))

    def _add_header(
        self,
        name: str,
        status: os.stat_result,
        headers: dict[str, str],
        kind: bytes,
        link: str = "",
        size_bytes: int = 0,
    ) -> bytes:
        """Writes the header of a member, with its time in nanoseconds. Returns what of it counts for `contents`."""
        info = tarfile.TarInfo(name)
        info.type, info.linkname, info.size, info.mode = kind, link, size_bytes, walker.mode_of(status)
        facts = ascii((name, kind, link, size_bytes, info.mode & 0o100, headers)).encode()
        # A job's script is written anew for each submission. Without times, equal scripts are stored only once.
        if name.partition("/")[0] != OWN_DIRECTORY:
            seconds, nanoseconds = divmod(abs(status.st_mtime_ns), 10**9)
            headers["mtime"] = f"{'-' if status.st_mtime_ns < 0 else ''}{seconds}.{nanoseconds:09}"
        info.pax_headers = headers
        self._packed.write(info.tobuf(tarfile.PAX_FORMAT))
        return facts


# ---------------------------------------------------------------- inputs


class _Input(NamedTuple):
    path: Path  #: without any link in it
    name: str
    typed: str  #: the relative path by which it was given, if a task can have that too; else its name


def input_members(entries: Sequence[str | os.PathLike[str]]) -> list[Member]:
    """Returns what the entries name: `PATH`, or `PATH=NAME` to call it otherwise; a directory brings what is below it.

    `data/a.csv` is found as `a.csv` and as `data/a.csv`; only as the latter if another input is called `a.csv` too.
    Errors: ArchiveError that names the entry: nothing there, a link to something else than an input, a name twice.
    """
    inputs = [_parse_input(os.fspath(entry)) for entry in entries]
    uses = Counter(one.name for one in inputs)
    inputs = [one._replace(name=one.typed) if uses[one.name] > 1 else one for one in inputs]
    input_names = {one.path: one.name for one in inputs}
    members: dict[str, Source] = {}
    for one in inputs:
        top = walker.look_at(one.name, str(one.path))
        below = walker.walk(top.path, prefix=f"{one.name}/") if top.is_directory else ()
        for found in (top, *below):
            if found.name in members:
                raise ArchiveError(f"{one.path}: {found.name!r} is given twice")
            if found.is_special:
                continue
            if found.problem:
                raise ArchiveError(f"{found.name[:200]!r} cannot be sent: {found.problem}")
            members[found.name] = _among_inputs(found, one, input_names) if found.link else found
        if one.typed != one.name:
            members[one.name] = Aliased(one.path, one.typed)
    return sorted(members.items())


def clear_of(taken: Container[str], entry: Any) -> Any:
    """Returns an entry of the inputs without its short name, if that is taken and the entry has another."""
    if not os.path.exists(entry) or (one := _parse_input(os.fspath(entry))).name not in taken:
        return entry
    return f"{os.fspath(entry)}={one.typed}"


def local_paths(entries: Sequence[str | os.PathLike[str]]) -> dict[str, str]:
    """Returns the absolute path of each of the user's entries, by its text."""
    parts = {os.fspath(entry): _split_input(os.fspath(entry)) for entry in entries}
    return {text: os.path.abspath(path) for text, (path, name) in parts.items() if name != OWN_DIRECTORY}


def _split_input(text: str) -> tuple[Path, str]:
    """Splits `PATH=NAME`; the name is empty if there is none. A path that exists is taken as it is, even with a `=`."""
    path = Path(os.path.expanduser(text))
    if path.exists() or "=" not in text:
        return path, ""
    before, _, name = text.rpartition("=")
    return Path(os.path.expanduser(before)), name


def _parse_input(text: str) -> _Input:
    """Parses `PATH` or `PATH=NAME`. Errors: ArchiveError."""
    path, name = _split_input(text)
    if name.startswith("/"):
        raise ArchiveError(f"{text}: an input arrives below the directory where the task starts; give a relative NAME")
    name = name.rstrip("/")
    if not path.exists() and re.search(r"\{.*\}", text):
        raise ArchiveError(
            f"{text}: no such file, and its braces stand for no parameter of a graph. A job sends files by a column "
            "only if it names the sheet itself: give it csv, with after-each beside it"
        )
    if not path.exists():
        raise ArchiveError(f"{text}: no such file or directory")
    if not (path.is_file() or path.is_dir()):
        raise ArchiveError(f"{text}: neither a file nor a directory")
    if name:
        return _Input(path.resolve(), name, name)
    name = Path(os.path.abspath(path)).name  # of a link, its own name
    is_below_here = not path.anchor and not names.path_problem(path.as_posix())
    return _Input(path.resolve(), name, path.as_posix() if is_below_here else name)


def _among_inputs(link: Found, within: _Input, input_names: dict[Path, str]) -> Found:
    """Returns a symbolic link with a text that leads to the same file when the inputs have their names in the task.

    `within` is the input that contains the link. Errors: ArchiveError if the target is in none of the inputs.
    """
    if links.target_of(link.name.removeprefix(f"{within.name}/"), link.link) is not None:
        return link
    target = links.destination_of(link.path)
    for root in (*reversed(target.parents), target):
        if root in input_names:
            name = PurePath(input_names[root], target.relative_to(root)).as_posix()
            return link._replace(link=links.safe_text(link.name, link.link, name))
    raise ArchiveError(
        f"{link.path}: the link leads to {target}, which is not among the inputs; add it, or remove the link"
    )


# ---------------------------------------------------------------- outputs and checkpoints


class NotWritten(ArchiveError):
    """A task has not written some of the outputs that are named without wildcards."""

    def __init__(self, reasons: dict[str, str]) -> None:
        super().__init__(next(iter(reasons.values())))
        self.names = set(reasons)


class Outputs:
    """Selects members among the entries that a walk has found in a task's directory.

    `former_path` is a regular expression for where the task had the directory: its absolute links begin with that.
    `was_given` tells the entries that the task got and has not changed.
    """

    def __init__(
        self,
        directory: str,
        entries: Iterable[Found],
        former_path: str,
        was_given: Callable[[Found], bool] = lambda _: False,
    ) -> None:
        self.members: dict[str, Found] = {}
        self._left_out: dict[str, str] = {}  #: the reasons, by name
        self._entries = {found.name: found._replace(path=f"{directory}/{found.name}") for found in entries}
        self._former_path = former_path
        self._was_given = was_given
        self._children: dict[str, list[str]] = {"": []}  #: by directory
        for name, found in self._entries.items():
            self._children[name.rpartition("/")[0]].append(name)
            if found.is_directory:
                self._children[name] = []

    def add_all(self) -> None:
        """Selects all entries of the directory that the task has written."""
        self._add(self._children[""])

    def add_matching(self, globs: Sequence[str]) -> None:
        """Selects the entries that match one of the globs. A directory brings its contents."""
        self._add(list(self._matching("", globs)))

    def check_whole(self) -> None:
        """Errors: ArchiveError if a selected entry cannot be sent."""
        if self._left_out:
            raise ArchiveError(f"{names.listed(self._left_out)} cannot be sent; {_REMEDY}")

    def check_named(self, globs: Sequence[str]) -> None:
        """Checks that each output which is named without wildcards has been selected.

        Errors: NotWritten if the task has not written one; ArchiveError if one is a pipe, a socket or a device.
        """
        unwritten = {}
        by_name = {normalised(name): found for name, found in self._entries.items()}
        for glob in globs:
            if _WILDCARDS & set(glob):
                continue
            found = self._entries.get(glob) or by_name.get(normalised(glob))
            if found is None:
                unwritten[glob] = (
                    f"there is no {glob!r} in the scratch directory "
                    "(--output names files that the task writes there; --stdout saves what it prints)"
                )
            elif found.is_special:
                raise ArchiveError(f"{glob!r} is {found.problem}")
            elif found.name not in self.members and not found.is_directory:
                unwritten[glob] = f"the task did not write {glob!r}: it is still the file of the project or the inputs"
        if unwritten:
            raise NotWritten(unwritten)

    def _matching(self, directory: str, globs: Sequence[str]) -> Iterator[str]:
        """Yields the topmost entries below `directory` that match one of the globs, apart from Depalma's own files."""
        for name in self._children.get(directory, ()):
            if name == OWN_DIRECTORY:
                continue
            if any(matches(name, glob) for glob in globs):
                yield name
            else:
                yield from self._matching(name, globs)

    def _add(self, matched: list[str]) -> None:
        """Selects the matched entries, all that is below them, and the targets of their links.

        A file that the task was given and has not changed is skipped, unless a selected link leads to it.
        """
        # Each name comes with whether a link needs it. If so, it is taken even if the task has not written it.
        waiting = deque((name, False) for name in matched)
        asked_for, seen = set(matched), set()
        while waiting:
            name, is_needed = step = waiting.popleft()
            if step in seen:
                continue
            seen.add(step)
            found = self._entries[name]
            waiting.extend((child, is_needed) for child in self._children.get(name, ()))
            if found.is_special or (not is_needed and self._was_given(found)):
                continue
            if found.problem:
                self._left_out[name] = found.problem
            elif not found.link:
                self._take(found)
            elif needed := self._add_link(found, is_asked_for=name in asked_for):
                asked_for.add(needed)
                waiting.append((needed, True))

    def _take(self, found: Found) -> None:
        """Adds a member, and the directories above it for the sake of their modes and times."""
        self.members[found.name] = found
        parent = found.name.rpartition("/")[0]
        if parent and parent not in self.members:
            self._take(self._entries[parent])

    def _add_link(self, link: Found, *, is_asked_for: bool) -> str:
        """Selects a symbolic link if it is safe. Returns the entry that it needs in order to resolve; empty if none.

        A target directory comes along only if the link was asked for, by a glob or by another link. A link that merely
        lies in a selected directory may well lead to all of the inputs.
        """
        target = links.target_of(link.name, link.link, self._former_path, self._children)
        if target is None:
            self._left_out[link.name] = "a link that leads out of the directory"
            return ""
        self._take(link._replace(link=links.safe_text(link.name, link.link, target)))
        for reached in (*names.parents_of(target), target):
            if reached not in self._children:
                return reached if reached in self._entries else ""
        return target if is_asked_for else ""


# ---------------------------------------------------------------- unpacking


def unpack(source: bytes | Path, target: Path, *, is_whole_version: bool = False) -> None:
    """Unpacks an archive of a task's files atomically as the directory `target`, which must be missing or empty.

    The archive of a checkpoint also has the task's outputs, which stay only with `is_whole_version`.
    Errors: ArchiveError; FileExistsError if the directory is not empty.
    """
    if target.is_dir():
        try:
            target.rmdir()
        except OSError as error:
            raise FileExistsError(f"{target}: it is there, and not empty") from error
    archive.unpack(source, target, LIMITS)
    if not is_whole_version:
        shutil.rmtree(target / OUTPUTS_DIRECTORY, ignore_errors=True)
