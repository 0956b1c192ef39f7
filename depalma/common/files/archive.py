"""Packs code reproducibly into archives, and unpacks them safely even if they are malicious.

An archive is a gzipped tar of plain files and directories. A directory's members have paths relative to it; a module is
one member called `module`; a wheel's members are the files that it would install. Unpacking creates only new plain
files below the target, or fails with ArchiveError and creates nothing.

The files of tasks (files/task_files.py) are unpacked here too. They may also have modes, times, safe links, hard links,
holes, aliases, and any name that Linux allows.
"""

from __future__ import annotations

import gzip
import io
import os
import re
import shutil
import sys
import tarfile
import tempfile
import unicodedata
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import cast

from msgspec import Struct

from depalma.common.files import links, names, sparse, walker, whole_files
from depalma.common.files.writer import Attributes, BadEntry, DirectoryWriter
from depalma.errors import ArchiveError, ConfigError
from depalma.model.data.ignore_rules import IgnoreRules
from depalma.model.text import saved_text

MODULE_MEMBER = "module"
IGNORE_FILE = ".depalmaignore"
#: The extended header with a second path for a member at the top.
ALIAS_HEADER = "DEPALMA.alias"
#: The extended header of a hard link that is stored with its contents. It names the file's first link.
SAME_FILE_HEADER = "DEPALMA.same-file"
#: In archives up to this size an alias is a copy, since programs such as gzip refuse links. Beyond it, a link.
_COPIED_BYTES = 16 * 1024 * 1024
_CHUNK_BYTES = 64 * 1024
_HEADER_BYTES = 1024 * 1024
_SECONDS = re.compile(r"(-?[0-9]{1,19})\.([0-9]{1,9})")
#: Code comes first on the path of workers, which need these themselves.
_TAKEN_MODULES = sys.stdlib_module_names | {"depalma", "cloudpickle", "msgspec"}

Packed = bytes | Path | io.BufferedIOBase


class Limits(Struct, frozen=True):
    """Limits for unpacking an archive."""

    size_bytes: int = 1024 * 1024 * 1024  #: of all files together
    members: int = 50_000
    ratio: int = 200  #: unpacked to packed, once `ratio_free_bytes` are unpacked
    ratio_free_bytes: int = 16 * 1024 * 1024
    depth: int = 40
    plain: bool = True  #: for code: only files and directories, with portable names and the modes 644 and 755


DEFAULT_LIMITS = Limits()


# ---------------------------------------------------------------- packing


def pack(path: Path, name: str | None = None) -> tuple[str, str, bytes]:
    """Returns (name, kind, bytes) of a module file, a directory or a wheel: the same bytes for the same contents.

    Of a directory, hidden files, `__pycache__`, compiled files and what its `.depalmaignore` lists (see
    model/data/ignore_rules.py) are left out. A wheel must be for any Python 3 and any machine; its scripts are left
    out. Errors: ArchiveError, which names the file: missing, a link out of the directory, a special file, an unsuitable
    wheel.
    """
    if not path.exists():
        raise ArchiveError(f"{path}: no such file or directory")
    is_directory = path.is_dir()
    if not is_directory and path.suffix == ".whl":
        return _pack_wheel(path, name)
    if not is_directory and path.suffix != ".py":
        raise ArchiveError(f"{path}: a module is a file that ends in .py, a wheel one that ends in .whl")
    resolved = name or Path(os.path.abspath(path)).name  # of a link, its own name
    if not is_directory and not resolved.endswith(".py"):
        resolved += ".py"
    if is_directory and resolved.endswith(".py"):
        raise ArchiveError(f"{resolved}: the name of a directory does not end in .py")
    problem = name_problem(resolved, 1)
    if problem:
        raise ArchiveError(f"{resolved}: {problem}")
    module = resolved.removesuffix(".py")
    if module in _TAKEN_MODULES and (not is_directory or (path / "__init__.py").exists()):
        raise ArchiveError(f"{path}: it would hide the module {module} from everybody's tasks; give it another name")
    members = list(_directory_members(path)) if is_directory else [(MODULE_MEMBER, path)]
    return resolved, "folder" if is_directory else "module", _pack_members(members)


def _directory_members(root: Path) -> Iterator[tuple[str, Path]]:
    """Yields the name and the path of each file and directory of code that the ignore rules do not leave out.

    Errors: ArchiveError for a special file, a directory that cannot be read, or a link to a directory or out of `root`.
    """
    rules = _ignore_rules(root / IGNORE_FILE)
    inside = root.resolve()
    # A pattern for directories also leaves out a link to one.
    for found in walker.walk(str(root), lambda name, _: rules.leaves_out(name, is_directory=(root / name).is_dir())):
        path = Path(found.path)
        if found.link and path.is_dir():
            raise ArchiveError(f"{path}: links to directories are not packed")
        if found.link and not path.resolve().is_relative_to(inside):
            raise ArchiveError(f"{path}: the link leads out of the directory")
        if found.is_directory and found.problem:
            raise ArchiveError(f"{path}: {found.problem}")
        if not (found.is_directory or path.is_file()):
            raise ArchiveError(f"{path}: neither a file nor a directory")
        yield found.name, path


def _ignore_rules(file: Path) -> IgnoreRules:
    """Returns the rules of a `.depalmaignore`, or only the default ones if it is missing. Errors: ArchiveError."""
    try:
        return IgnoreRules(saved_text.lines(saved_text.decode(whole_files.read(file), file)), file)
    except FileNotFoundError:
        return IgnoreRules([], file)
    except ConfigError as error:
        raise ArchiveError(str(error)) from error


def _pack_wheel(path: Path, name: str | None) -> tuple[str, str, bytes]:
    """Returns (name, kind, bytes) for the importable files of a pure-Python wheel. Errors: ArchiveError."""
    parts = path.stem.split("-")
    if len(parts) not in (5, 6) or not parts[0]:
        raise ArchiveError(f"{path}: not the name of a wheel: NAME-VERSION-PYTHON-ABI-PLATFORM.whl")
    if "py3" not in parts[-3].split(".") or parts[-2:] != ["none", "any"]:
        raise ArchiveError(f"{path}: made for {'-'.join(parts[-3:])}; allowed: py3-none-any; others as --requirements")
    resolved = name or parts[0]
    problem = name_problem(resolved, 1)
    if problem or resolved.endswith(".py"):
        raise ArchiveError(f"{resolved}: {problem or 'the name of a wheel does not end in .py'}")
    try:
        with tempfile.TemporaryDirectory(prefix="depalma-wheel-") as directory, zipfile.ZipFile(path) as wheel:
            members = list(_wheel_members(wheel, Path(directory)))
            return resolved, "wheel", _pack_members(members)
    except (zipfile.BadZipFile, zlib.error, NotImplementedError, RuntimeError, EOFError) as error:
        raise ArchiveError(f"{path}: not a sound wheel: {error}") from error


def _wheel_members(wheel: zipfile.ZipFile, directory: Path) -> Iterator[tuple[str, Path]]:
    """Extracts the importable files of a wheel into `directory`, and yields the member name and the path of each.

    The extracted files are named by numbers, so no name in the wheel decides where anything is written.
    """
    left = DEFAULT_LIMITS.size_bytes
    seen: set[str] = set()
    for number, info in enumerate(wheel.infolist()):
        name = info.filename
        top, _, rest = name.partition("/")
        if top.endswith(".data"):
            part, _, name = rest.partition("/")
            if part not in ("purelib", "platlib"):
                continue
        if info.is_dir() or not name:
            continue
        problem = name_problem(name, DEFAULT_LIMITS.depth) or ("the same path twice" if name in seen else "")
        left -= info.file_size
        if problem or left < 0:
            raise ArchiveError(
                f"{name[:200]!r}: {problem or f'unpacks to more than {DEFAULT_LIMITS.size_bytes} bytes'}"
            )
        seen.add(name)
        target = directory / str(number)
        with wheel.open(info) as source, target.open("wb") as file:
            shutil.copyfileobj(source, file)
        yield name, target


def check_names(members: Iterable[tuple[str, object]], depth: int) -> None:
    """Checks the names of members before packing, so that the user learns at once what no host would unpack.

    Errors: ArchiveError.
    """
    seen: dict[str, str] = {}
    for name, _ in members:
        if problem := name_problem(name, depth):
            raise ArchiveError(f"{name[:200]!r}: {problem}; rename it or leave it out")
        other = seen.setdefault(unicodedata.normalize("NFC", name).casefold(), name)
        if other != name:
            raise ArchiveError(f"{other!a} and {name!a} are one name on some file systems; rename one of them")


def _pack_members(members: list[tuple[str, Path]]) -> bytes:
    """Returns a gzipped tar of the members that is reproducible: sorted, without times or owners, with fixed modes."""
    check_names(members, DEFAULT_LIMITS.depth)
    total_bytes = 0
    for _, path in members:
        total_bytes += path.stat().st_size
        if total_bytes > DEFAULT_LIMITS.size_bytes:
            raise ArchiveError(
                f"{path}: with it the code is too large: the limit is {DEFAULT_LIMITS.size_bytes >> 20} MiB"
            )
    plain = io.BytesIO()
    with tarfile.open(fileobj=plain, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for name, path in sorted(members):
            info = tarfile.TarInfo(name)
            if path.is_dir():
                info.type, info.mode = tarfile.DIRTYPE, 0o755
                tar.addfile(info)
                continue
            data = path.read_bytes()
            info.size = len(data)
            info.mode = 0o755 if path.stat().st_mode & 0o100 else 0o644
            tar.addfile(info, io.BytesIO(data))
    return gzip.compress(plain.getvalue(), compresslevel=6, mtime=0)


# ---------------------------------------------------------------- unpacking


def unpack(source: bytes | Path, target: Path, limits: Limits = DEFAULT_LIMITS) -> None:
    """Creates the directory `target` with the archive's files, atomically. Errors: ArchiveError, FileExistsError."""
    if target.exists():
        raise FileExistsError(target)
    target.parent.mkdir(parents=True, exist_ok=True)
    building = Path(tempfile.mkdtemp(prefix=".unpack-", dir=target.parent))
    try:
        packed = io.BytesIO(source) if isinstance(source, bytes) else open(source, "rb")  # noqa: SIM115
        with packed:
            _unpack_into(_Inflater(packed, limits), building, limits)
        building.chmod(0o755)
        building.rename(target)
    except BadEntry as error:
        raise ArchiveError(str(error)) from error
    except (tarfile.TarError, zlib.error, ValueError, OverflowError, RecursionError, LookupError) as error:
        raise ArchiveError(f"not a sound archive: {error}") from error
    finally:
        shutil.rmtree(building, ignore_errors=True)


def top_level_names(source: Path) -> list[str]:
    """Returns the names of the files and directories at the top of an archive. Errors: ArchiveError."""
    with tempfile.TemporaryDirectory(prefix="depalma-archive-") as directory:
        unpack(source, Path(directory) / "files")
        return os.listdir(Path(directory) / "files")


def files_in(source: Packed, limits: Limits = DEFAULT_LIMITS) -> Iterator[tuple[str, int, Iterator[bytes]]]:
    """Yields path, size and contents of each file; read those before asking for the next. Errors: ArchiveError."""
    for name, link, size_bytes, chunks in files_and_links_in(source, limits):
        if not link:
            yield name, size_bytes, chunks


def files_and_links_in(source: Packed, limits: Limits) -> Iterator[tuple[str, str, int, Iterator[bytes]]]:
    """Like `files_in`, but yields links too. The second item is the path in the archive that a link leads to."""
    try:
        source = io.BytesIO(source) if isinstance(source, bytes) else source
        packed = source if isinstance(source, io.BufferedIOBase) else open(source, "rb")  # noqa: SIM115
        reader = _Inflater(packed, limits)
        with packed:
            for member in _members(reader, limits):
                if member.isfile():
                    extents = _extents_of(member)
                    yield member.name, "", sparse.end_of(extents), _checked(_with_zeros(reader, extents))
                elif member.islnk():
                    yield member.name, member.linkname, 0, iter(())
                elif member.issym():
                    yield member.name, links.target_of(member.name, member.linkname) or ".", 0, iter(())
    except (tarfile.TarError, zlib.error, ValueError, OverflowError, RecursionError, LookupError) as error:
        raise ArchiveError(f"not a sound archive: {error}") from error


def _checked(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Passes on the contents of a member, and turns errors of tar and gzip into ArchiveError."""
    try:
        yield from chunks
    except (tarfile.TarError, zlib.error) as error:
        raise ArchiveError(f"not a sound archive: {error}") from error


def _with_zeros(reader: _Inflater, extents: sparse.Extents) -> Iterator[bytes]:
    """Yields the contents of the current member, with zeros for the holes between its extents."""
    position = 0
    for offset, length in extents:
        for start in range(position, offset, _CHUNK_BYTES):
            yield bytes(min(_CHUNK_BYTES, offset - start))
        yield from reader.pieces(length)
        position = offset + length


def _members(reader: _Inflater, limits: Limits) -> Iterator[tarfile.TarInfo]:
    """Yields each member after checking it, while the reader stands at the beginning of its data."""
    count = size_bytes = 0
    with tarfile.TarFile(fileobj=reader, mode="r") as tar:  # type: ignore[arg-type]
        while (member := tar.next()) is not None:
            # `TarFile` would keep every header in memory.
            tar.members.clear()  # type: ignore[attr-defined]
            count += 1
            size_bytes += member.size
            if count > limits.members:
                raise ArchiveError(f"more than {limits.members} members")
            if size_bytes > limits.size_bytes:
                raise ArchiveError(f"unpacks to more than {limits.size_bytes} bytes")
            if problem := _member_problem(member, limits):
                raise ArchiveError(f"{member.name[:200]!r}: {problem}")
            reader.seek(member.offset_data)
            yield member


def _unpack_into(reader: _Inflater, target: Path, limits: Limits) -> None:
    """Writes all members of an archive into the directory `target`, and then adds their aliases."""
    writer = DirectoryWriter(target)
    seen: dict[str, bool] = {}  #: whether each folded path is a directory
    aliases: dict[str, str] = {}
    size_bytes = 0
    for member in _members(reader, limits):
        size_bytes += member.size
        if limits.plain:
            if problem := _clash(member, seen):
                raise ArchiveError(f"{member.name[:200]!r}: {problem}")
        elif ALIAS_HEADER in member.pax_headers and "/" not in member.name and not member.issym():
            aliases[member.name] = member.pax_headers[ALIAS_HEADER]
        _write(reader, member, writer, limits)
    reader.finish()
    writer.finish()
    for name, alias in sorted(aliases.items(), key=lambda pair: pair[1]):
        # An alias is never put into a directory that is copied itself.
        if not names.path_problem(alias, limits.depth) and alias.partition("/")[0] not in aliases:
            _add_alias(target, name, alias, may_copy=size_bytes <= _COPIED_BYTES)


def _write(reader: _Inflater, member: tarfile.TarInfo, writer: DirectoryWriter, limits: Limits) -> None:
    """Creates one member. Code (`limits.plain`) gets fixed modes, and other files their stored modes and times."""
    if limits.plain:
        attributes = Attributes(0o755 if member.isdir() or member.mode & 0o100 else 0o644)
    else:
        attributes = Attributes(member.mode, _modified_ns(member))
    if member.isdir():
        writer.add_directory(member.name, attributes)
    elif member.issym():
        writer.add_link(member.name, member.linkname, attributes.modified_ns)
    elif member.islnk():
        writer.add_hard_link(member.name, member.linkname)
    elif SAME_FILE_HEADER in member.pax_headers and not limits.plain:
        writer.add_hard_link(member.name, member.pax_headers[SAME_FILE_HEADER])
    else:
        extents = _extents_of(member)
        writer.add_file(member.name, attributes, extents, reader.pieces(sum(length for _, length in extents)))


def _modified_ns(member: tarfile.TarInfo) -> int | None:
    """Returns a member's modification time in nanoseconds; None if none was stored."""
    # `member.mtime` is a float, which has lost the nanoseconds.
    if exact := _SECONDS.fullmatch(member.pax_headers.get("mtime", "")):
        return int(exact[1] + exact[2].ljust(9, "0"))
    return int(member.mtime * 10**9) or None


def _extents_of(member: tarfile.TarInfo) -> sparse.Extents:
    """Returns where a member's data belongs in its file: the map of a sparse member, or else the whole file."""
    if member.sparse is None:
        return sparse.whole(member.size)
    return tuple(cast("list[tuple[int, int]]", member.sparse))


def _add_alias(root: Path, name: str, alias: str, *, may_copy: bool) -> None:
    """Gives the unpacked member `name` the second path `alias`, unless another member is in the way.

    The alias is a copy if `may_copy` is set and the member contains no link, and otherwise a symbolic link.
    """
    parents = []
    for parent in names.parents_of(alias):
        if os.path.lexists(root / parent):
            parents.append(walker.look_at(parent, f"{root}/{parent}"))
            if not parents[-1].is_directory:
                return
    if os.path.lexists(root / alias):
        return
    originals = [walker.look_at(alias, f"{root}/{name}")]
    if may_copy and originals[0].is_directory:
        originals += walker.walk(f"{root}/{name}", prefix=f"{alias}/")
    writer = DirectoryWriter(root, resumes=True)
    writer.add_copies(parents)  # They get their modes and times back in the end.
    if may_copy and not any(found.link or found.problem for found in originals):  # A copied link would lead elsewhere.
        writer.add_copies(originals)
    else:
        writer.add_link(alias, links.text_for(alias, name))
    writer.finish()


def _member_problem(member: tarfile.TarInfo, limits: Limits) -> str:
    """Returns why it is unsafe or not allowed to unpack a member; empty if it may be unpacked."""
    is_link = member.issym() or member.islnk()
    is_known = is_link or member.type in (tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.DIRTYPE)
    if not is_known or (limits.plain and (is_link or member.issparse())):
        return "neither a plain file nor a directory"
    if member.issym() and links.target_of(member.name, member.linkname) is None:
        return "a link that leads out of the directory"
    if member.mode & 0o7000:
        return "has a set-id or sticky bit"
    if member.size < 0:
        return "has a negative size"
    if member.issparse() and not sparse.are_in_order(_extents_of(member)):
        return "has holes that are out of order"
    return (name_problem if limits.plain else names.path_problem)(member.name, limits.depth)


def name_problem(name: str, depth: int) -> str:
    """Returns why a path is not allowed in an archive of code; empty if it is."""
    if names.ODD_CHARACTER.search(name):
        return "a name with a control character, a backslash or bytes that are not UTF-8"
    return names.path_problem(name, depth)


def _clash(member: tarfile.TarInfo, seen: dict[str, bool]) -> str:
    """Records a member's path in `seen`, and returns how it conflicts with an earlier one; empty if it does not.

    Paths are compared regardless of case and Unicode form, so that all hosts agree, whatever their file systems are.
    """
    folded = unicodedata.normalize("NFC", member.name).casefold()
    if folded in seen:
        return "the same path twice, or two that differ in case only"
    parts = folded.split("/")
    for length in range(1, len(parts)):
        if seen.setdefault("/".join(parts[:length]), True) is False:
            return "lies below a file"
    seen[folded] = member.isdir()
    return ""


class _Inflater:
    """The unpacked contents of a gzip as a file that is read forwards only, and within the limits."""

    def __init__(self, packed: io.BufferedIOBase | io.BufferedReader, limits: Limits) -> None:
        self._packed = packed
        self._limits = limits
        self._inflate = zlib.decompressobj(wbits=31)
        self._buffer = b""
        self._position = 0  # of the next byte to be read
        self._in = 0  #: compressed bytes that were read
        self._out = 0  #: bytes that came of them; the ratio shows a decompression bomb

    def tell(self) -> int:
        """Returns the position in the decompressed bytes. `tarfile` calls this."""
        return self._position

    def seek(self, position: int, whence: int = 0) -> int:
        """Skips forward to `position` by decompressing and discarding. Errors: ArchiveError for any other seek."""
        if whence != 0 or position < self._position:
            raise ArchiveError("it cannot be read from start to end")
        for _ in self.pieces(position - self._position):
            pass
        return self._position

    def read(self, size: int) -> bytes:
        """Returns the next `size` decompressed bytes, and fewer only at the end of the gzip. Errors: ArchiveError."""
        # The tar reader reads an extended header at once; those of our archives are small.
        if not 0 <= size <= _HEADER_BYTES:
            raise ArchiveError("an extended header is too large")
        while len(self._buffer) < size and not self._inflate.eof:
            if not self._more():
                raise ArchiveError("cut short")
        data, self._buffer = self._buffer[:size], self._buffer[size:]
        self._position += len(data)
        return data

    def pieces(self, size_bytes: int) -> Iterator[bytes]:
        """Yields the next `size_bytes` bytes in pieces. Errors: ArchiveError if the archive ends before."""
        while size_bytes:
            piece = self.read(min(size_bytes, _CHUNK_BYTES))
            if not piece:
                raise ArchiveError("cut short")
            size_bytes -= len(piece)
            yield piece

    def finish(self) -> None:
        """Reads to the end: only zeros may follow the last member, and nothing may follow the gzip."""
        while data := self.read(_CHUNK_BYTES):
            if data.strip(b"\0"):
                raise ArchiveError("something follows the end of the archive")
        if self._inflate.unused_data or self._packed.read(1):
            raise ArchiveError("something follows the end of the archive")

    def _more(self) -> bool:
        """Decompresses one more piece into the buffer. Returns False at the end of the input.

        The limits on size and ratio are checked after each piece, which stops a decompression bomb early.
        """
        source = self._inflate.unconsumed_tail
        if not source:
            source = self._packed.read(_CHUNK_BYTES)
            self._in += len(source)
            if not source:
                return False
        data = self._inflate.decompress(source, _CHUNK_BYTES)
        self._out += len(data)
        self._buffer += data
        if self._out > self._limits.size_bytes + self._limits.members * 1024:
            raise ArchiveError(f"unpacks to more than {self._limits.size_bytes} bytes")
        if self._out > self._limits.ratio_free_bytes and self._out > self._limits.ratio * max(1, self._in):
            raise ArchiveError(f"unpacks to more than {self._limits.ratio} times its size")
        return True
