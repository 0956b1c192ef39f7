"""Input and output files of tasks: archives like those of code (archive.py), of what a user names.

Whoever unpacks one trusts nothing in it: see `archive.unpack`. Files keep their modes. Links are sent as links, and
only if they stay inside the tree, so that nothing from outside it is sent by mistake.
"""

from __future__ import annotations

import fnmatch
import os
import re
import stat
import tarfile
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path, PurePath
from typing import IO, NamedTuple

from depalma import archive
from depalma.archive import ArchiveError, Limits
from depalma.files import links
from depalma.files.gzip_blocks import BLOCK_BYTES, GzipBlocks
from depalma.model.names import normalised

#: Only the disks limit the files of a task. The ratio is beyond what gzip can reach.
LIMITS = Limits(size_bytes=1 << 60, members=1 << 40, ratio=2000, plain=False)
#: Only a larger file is compared with the size of its disk.
_UNSUSPICIOUS_BYTES = 4 * 1024**3
_WILDCARDS = frozenset("*?[")


class Link(NamedTuple):
    """A symbolic link."""

    target: str  #: a path in the archive


class Aliased(NamedTuple):
    """A file or directory that tasks also find under a second path."""

    path: Path
    alias: str


Source = Path | Link | Aliased
#: A path in the archive, and what is there.
Member = tuple[str, Source]


def write_archive(
    members: Iterable[Member],
    target: IO[bytes],
    within: str = "",
    *,
    as_checkpoint: bool = False,
    progress: Callable[[int], object] | None = None,
) -> None:
    """Writes an archive of files and directories. Equal members give equal bytes.

    `within`: the real path of a directory that no member may leave by a link that is put on its way meanwhile.
    `as_checkpoint`: times of change are kept, since programs resume from their newest file; and nothing is compressed,
    since a task waits. `progress` is told how many bytes were read.
    Errors: ArchiveError that names the file; OSError.
    """
    packed = GzipBlocks(target, progress, compress=not as_checkpoint)
    for name, source in sorted(members):
        problem = archive.name_problem(name, LIMITS.depth)
        if problem:
            raise ArchiveError(f"{name[:200]!r}: {problem}")
        _add(packed, name, source, within, with_time=as_checkpoint)
    packed.write(bytes(2 * tarfile.BLOCKSIZE))  # the end of a tar archive
    packed.finish()


def _add(packed: GzipBlocks, name: str, source: Source, within: str, *, with_time: bool) -> None:
    info = tarfile.TarInfo(name)
    if isinstance(source, Aliased):
        info.pax_headers = {archive.ALIAS_HEADER: source.alias}
        source = source.path
    if isinstance(source, Link):
        info.type, info.linkname = tarfile.SYMTYPE, links.text_for(name, source.target)
        packed.write(info.tobuf(tarfile.PAX_FORMAT))
    elif os.name == "nt" and source.is_dir():  # which cannot be opened there
        info.type, info.mode = tarfile.DIRTYPE, 0o755
        packed.write(info.tobuf(tarfile.PAX_FORMAT))
    else:
        # Not blocking: a pipe that nobody writes must not hold up whoever packs. Windows has only the last of these.
        flags = sum(getattr(os, flag, 0) for flag in ("O_NOFOLLOW", "O_NONBLOCK", "O_BINARY"))
        fd = os.open(source, os.O_RDONLY | flags)
        try:
            if within and not os.readlink(f"/proc/self/fd/{fd}").startswith(f"{within}/"):
                raise ArchiveError(f"{name!r}: it is not in the scratch directory")
            if with_time:
                info.mtime = os.fstat(fd).st_mtime
            _add_opened(packed, info, fd)
        finally:
            os.close(fd)


def _add_opened(packed: GzipBlocks, info: tarfile.TarInfo, fd: int) -> None:
    status = os.fstat(fd)
    info.mode = status.st_mode & (0o755 if os.name == "nt" else 0o777)  # Windows calls files writable by all
    if stat.S_ISDIR(status.st_mode):
        info.type = tarfile.DIRTYPE
        packed.write(info.tobuf(tarfile.PAX_FORMAT))
        return
    if not stat.S_ISREG(status.st_mode):
        raise ArchiveError(f"{info.name!r}: neither a file nor a directory")
    if status.st_size > _UNSUSPICIOUS_BYTES and hasattr(os, "fstatvfs"):
        disk = os.fstatvfs(fd)
        if 0 < disk.f_blocks * disk.f_frsize < status.st_size:  # reading its holes could take days
            raise ArchiveError(f"{info.name!r}: this sparse file is too large: it has more bytes than its whole disk")
    info.size = left_bytes = status.st_size
    packed.write(info.tobuf(tarfile.PAX_FORMAT))
    if info.size >= BLOCK_BYTES:
        packed.end_block()  # so that the file has the same blocks wherever it is in an archive
    while left_bytes:
        data = os.read(fd, min(left_bytes, BLOCK_BYTES))
        if not data:
            raise ArchiveError(f"{info.name!r}: it ends too early (did it change while it was read?)")
        packed.write(data)
        left_bytes -= len(data)
    packed.write(bytes(-info.size % tarfile.BLOCKSIZE))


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
    names = {one.path: one.name for one in inputs}
    found: dict[str, Source] = {}
    for one in inputs:
        for name, source in _below(one.name, one.path, names):
            if name in found:
                raise ArchiveError(f"{one.path}: {name!r} is given twice")
            found[name] = source
        if one.typed != one.name:
            found[one.name] = Aliased(one.path, one.typed)
    archive.check_names(found.items(), LIMITS.depth)
    return sorted(found.items())


def _parse_input(text: str) -> _Input:
    path, name = Path(os.path.expanduser(text)), ""
    if not path.exists() and "=" in text:
        before, _, name = text.rpartition("=")
        path, name = Path(os.path.expanduser(before)), name.strip("/")
    if not path.exists():
        raise ArchiveError(f"{text}: no such file or directory")
    if name:
        return _Input(path.resolve(), name, name)
    name = Path(os.path.abspath(path)).name  # of a link, its own name
    is_below_here = not path.anchor and not archive.name_problem(path.as_posix(), LIMITS.depth)
    return _Input(path.resolve(), name, path.as_posix() if is_below_here else name)


def _below(name: str, path: Path, input_names: dict[Path, str]) -> Iterator[Member]:
    if path.is_symlink():
        yield name, _link_among_inputs(path, input_names)
        return
    yield name, path
    if path.is_dir():
        for inner in sorted(path.iterdir()):
            yield from _below(f"{name}/{inner.name}", inner, input_names)


def _link_among_inputs(link: Path, input_names: dict[Path, str]) -> Link:
    written = link.parent / link.readlink()
    # The last part is not resolved: a link to a link stays one.
    target = Path(os.path.normpath(os.path.join(os.path.realpath(written.parent), written.name)))
    for root in (*reversed(target.parents), target):
        if root in input_names:
            return Link(PurePath(input_names[root], target.relative_to(root)).as_posix())
    raise ArchiveError(f"{link}: the link leads to {target}, which is not among the inputs; add it, or remove the link")


# ---------------------------------------------------------------- outputs


def output_members(directory: Path, globs: Sequence[str], former_path: str = "") -> list[Member]:
    """Returns what below the directory matches the globs: `*` and `?` stay within a name, `**` is any depth, a
    directory that matches brings what is below it.

    `former_path` is a regular expression for where the task had the directory, if it has been moved since: absolute
    links begin with that. Links that lead out of the directory are left out.
    Errors: ArchiveError: a name without wildcards that is not there or is such a link; a device that matches.
    """
    outputs = _Outputs(directory, former_path or re.escape(str(directory)))
    parts = [tuple(normalised(glob).split("/")) for glob in globs]
    outputs.add(_matching(directory, (), parts))
    names = set(map(normalised, outputs.found))
    for glob in globs:
        if _WILDCARDS & set(glob) or normalised(glob) in names:
            continue
        if os.path.islink(directory / glob):
            raise ArchiveError(f"{glob!r} is a link that leads out of the scratch directory")
        raise ArchiveError(
            f"there is no {glob!r} in the scratch directory "
            "(--output names files that the task writes there; --stdout saves what it prints)"
        )
    return sorted(outputs.found.items())


def _matching(directory: Path, above: tuple[str, ...], globs: list[tuple[str, ...]]) -> Iterator[str]:
    with os.scandir(directory) as scanned:
        entries = list(scanned)
    for entry in entries:
        path = (*above, entry.name)
        if path == (".depalma",):  # the job's script
            continue
        if any(_matches(path, glob) for glob in globs):
            yield "/".join(path)
        elif entry.is_dir(follow_symlinks=False) and len(path) < LIMITS.depth:
            yield from _matching(Path(entry.path), path, globs)


class _Outputs:
    """Collects members of a directory, with what is below them and what their links lead to. It follows no link."""

    def __init__(self, directory: Path, former_path: str) -> None:
        self.found: dict[str, Source] = {}
        self._directory = directory
        self._former_path = former_path

    def add(self, names: Iterable[str]) -> None:
        waiting = deque(names)
        asked_for = set(waiting)
        while waiting:
            name = waiting.popleft()
            if name in self.found:
                continue
            if name.count("/") >= LIMITS.depth:
                raise ArchiveError(f"{name[:200]!r}: deeper than {LIMITS.depth} directories")
            path = self._directory / name
            mode = path.lstat().st_mode
            if stat.S_ISLNK(mode):
                needed = self._add_link(name, is_asked_for=name in asked_for)
                asked_for.update(needed)
                waiting.extend(needed)
            elif stat.S_ISREG(mode):
                self.found[name] = path
            elif stat.S_ISDIR(mode):
                self.found[name] = path
                waiting.extend(f"{name}/{inner}" for inner in os.listdir(path))
            else:
                raise ArchiveError(f"{name!r}: neither a file nor a directory")

    def _add_link(self, name: str, *, is_asked_for: bool) -> list[str]:
        """Adds a link if it is safe, and returns what has to come along so that it leads somewhere.

        A directory comes along only with a link that was asked for: any other may well lead to all of the inputs.
        """
        target = links.target_of(name, os.readlink(self._directory / name), self._former_path)
        if target is None:
            return []
        self.found[name] = Link(target)
        reached = PurePath()
        for part in target.split("/"):
            reached /= part
            if os.path.islink(self._directory / reached) or os.path.isfile(self._directory / reached):
                return [str(reached)]
        return [target] if is_asked_for and target and os.path.isdir(self._directory / target) else []


def _matches(path: tuple[str, ...], glob: tuple[str, ...]) -> bool:
    ends = {0}  #: how much of the path what was looked at of the glob can match
    for part in glob:
        if part == "**":
            ends = set(range(min(ends), len(path) + 1)) if ends else ends
        else:
            ends = {end + 1 for end in ends if end < len(path) and fnmatch.fnmatchcase(normalised(path[end]), part)}
    return len(path) in ends


# ---------------------------------------------------------------- unpacking


def unpack(source: bytes | Path, target: Path) -> None:
    """Makes the new directory `target` with the files, all at once; an empty one that is there is replaced.

    Errors: ArchiveError; FileExistsError if there is something in it.
    """
    if target.is_dir():
        try:
            target.rmdir()
        except OSError as error:
            raise FileExistsError(f"{target}: it is there, and not empty") from error
    archive.unpack(source, target, LIMITS)
