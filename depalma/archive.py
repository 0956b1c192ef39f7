"""Packs code reproducibly into archives, and unpacks them safely even if they are malicious.

An archive is a gzipped tar of plain files and directories. A directory's members have paths relative to it; a module is
one member called `module`; a wheel's members are the files that it would install. Unpacking creates only new plain
files below the target, or fails with ArchiveError and creates nothing.

The files of tasks (files/task_files.py) are unpacked here too. They also keep their modes, safe links and aliases.
"""

from __future__ import annotations

import contextlib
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
from functools import partial
from pathlib import Path

from msgspec import Struct

from depalma.errors import ConfigError, DepalmaError
from depalma.files import links, whole_files
from depalma.model import saved_text
from depalma.model.ignore_rules import IgnoreRules

MODULE_MEMBER = "module"
IGNORE_FILE = ".depalmaignore"
#: The extended header with a second path for a member at the top. Releases before 0.4 ignore it.
ALIAS_HEADER = "DEPALMA.alias"
#: In archives up to this size an alias is a copy, since programs such as gzip refuse links. Beyond it, a link.
_COPIED_BYTES = 16 * 1024 * 1024
_CHUNK_BYTES = 64 * 1024
_HEADER_BYTES = 1024 * 1024
_PATH_BYTES = 2048
_FORBIDDEN_IN_NAMES = re.compile(r"[\x00-\x1f\x7f\\\ud800-\udfff]")
#: Code comes first on the path of workers, which need these themselves.
_TAKEN_MODULES = sys.stdlib_module_names | {"depalma", "cloudpickle", "msgspec"}


class ArchiveError(DepalmaError):
    """The archive is damaged or not made by Depalma; nothing was unpacked."""


class Limits(Struct, frozen=True):
    """Limits for unpacking an archive."""

    size_bytes: int = 1024 * 1024 * 1024  #: of all files together
    members: int = 50_000
    ratio: int = 200  #: unpacked to packed, once `ratio_free_bytes` are unpacked
    ratio_free_bytes: int = 16 * 1024 * 1024
    depth: int = 40
    plain: bool = True  #: no links or aliases, and only the modes 644 and 755, so that code is equal on all hosts


DEFAULT_LIMITS = Limits()


# ---------------------------------------------------------------- packing


def pack(path: Path, name: str | None = None) -> tuple[str, str, bytes]:
    """Returns (name, kind, bytes) of a module file, a directory or a wheel: the same bytes for the same contents.

    Of a directory, hidden files, `__pycache__`, compiled files and what its `.depalmaignore` lists (see
    `depalma.model.ignore_rules`) are left out. A wheel must be for any Python 3 and any machine; its scripts are left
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
    rules = _ignore_rules(root / IGNORE_FILE)
    inside = root.resolve()
    for directory, directories, files in os.walk(root):
        below = Path(directory).relative_to(root).as_posix()
        prefix = "" if below == "." else below + "/"
        directories[:] = sorted(name for name in directories if not rules.leaves_out(prefix + name, is_directory=True))
        for name in directories:
            path = Path(directory) / name
            if path.is_symlink():
                raise ArchiveError(f"{path}: links to directories are not packed")
            yield prefix + name, path
        for name in sorted(files):
            path = Path(directory) / name
            if rules.leaves_out(prefix + name, is_directory=False):
                continue
            if path.is_symlink() and not path.resolve().is_relative_to(inside):
                raise ArchiveError(f"{path}: the link leads out of the directory")
            if not path.is_file():
                raise ArchiveError(f"{path}: neither a file nor a directory")
            yield prefix + name, path


def _ignore_rules(file: Path) -> IgnoreRules:
    try:
        return IgnoreRules(saved_text.lines(saved_text.decode(whole_files.read(file), file)), file)
    except FileNotFoundError:
        return IgnoreRules([], file)
    except ConfigError as error:
        raise ArchiveError(str(error)) from error


def _pack_wheel(path: Path, name: str | None) -> tuple[str, str, bytes]:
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
    """Unpacks the importable files of a wheel, under numbers as names; yields their member names and paths."""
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
    """Refuses here, by name, what every host would refuse to unpack. Errors: ArchiveError."""
    seen: dict[str, str] = {}
    for name, _ in members:
        if problem := name_problem(name, depth):
            raise ArchiveError(f"{name[:200]!r}: {problem}; rename it or leave it out")
        other = seen.setdefault(unicodedata.normalize("NFC", name).casefold(), name)
        if other != name:
            raise ArchiveError(f"{other!a} and {name!a} are one name on some file systems; rename one of them")


def _pack_members(members: list[tuple[str, Path]]) -> bytes:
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
    except (tarfile.TarError, zlib.error, ValueError, OverflowError, RecursionError, LookupError) as error:
        raise ArchiveError(f"not a sound archive: {error}") from error
    finally:
        shutil.rmtree(building, ignore_errors=True)


def top_level_names(source: Path) -> list[str]:
    """Returns the names of the files and directories at the top of an archive. Errors: ArchiveError."""
    with tempfile.TemporaryDirectory(prefix="depalma-archive-") as directory:
        unpack(source, Path(directory) / "files")
        return os.listdir(Path(directory) / "files")


def files_in(source: bytes | Path, limits: Limits = DEFAULT_LIMITS) -> Iterator[tuple[str, int, Iterator[bytes]]]:
    """Yields path, size and contents of each file; read those before asking for the next. Errors: ArchiveError."""
    try:
        packed = io.BytesIO(source) if isinstance(source, bytes) else open(source, "rb")  # noqa: SIM115
        reader = _Inflater(packed, limits)
        with packed, tarfile.TarFile(fileobj=reader, mode="r") as tar:  # type: ignore[arg-type]
            for count, member in enumerate(tar):
                if problem := _member_problem(member, limits) or "too many members" * (count >= limits.members):
                    raise ArchiveError(f"{member.name[:200]!r}: {problem}")
                content = tar.extractfile(member) if member.isfile() else None
                if content:
                    yield member.name, member.size, _checked(iter(partial(content.read, _CHUNK_BYTES), b""))
    except (tarfile.TarError, zlib.error, ValueError, OverflowError, RecursionError, LookupError) as error:
        raise ArchiveError(f"not a sound archive: {error}") from error


def _checked(chunks: Iterator[bytes]) -> Iterator[bytes]:
    try:
        yield from chunks
    except (tarfile.TarError, zlib.error) as error:
        raise ArchiveError(f"not a sound archive: {error}") from error


def _unpack_into(reader: _Inflater, target: Path, limits: Limits) -> None:
    seen: dict[str, bool] = {}  #: folded path → is a directory
    link_texts: dict[str, str] = {}
    aliases: dict[str, str] = {}
    times: dict[str, float] = {}  #: only the members of a checkpoint have one
    count = size_bytes = 0
    with tarfile.TarFile(fileobj=reader, mode="r") as tar:  # type: ignore[arg-type]
        while (member := tar.next()) is not None:
            tar.members.clear()  # type: ignore[attr-defined]
            count += 1
            size_bytes += member.size
            if count > limits.members:
                raise ArchiveError(f"more than {limits.members} members")
            if size_bytes > limits.size_bytes:
                raise ArchiveError(f"unpacks to more than {limits.size_bytes} bytes")
            problem = _member_problem(member, limits) or _clash(member, seen)
            if problem:
                raise ArchiveError(f"{member.name[:200]!r}: {problem}")
            if member.issym():
                link_texts[member.name] = member.linkname
                continue
            _write(tar, member, target / member.name, limits)
            if member.mtime and not limits.plain:
                times[member.name] = member.mtime
            if ALIAS_HEADER in member.pax_headers and "/" not in member.name and not limits.plain:
                aliases[member.name] = member.pax_headers[ALIAS_HEADER]
    reader.finish()
    with_links = {name.partition("/")[0] for name in link_texts}
    for name, alias in sorted(aliases.items(), key=lambda pair: pair[1]):
        # An alias gives way to any member, and is never put into a directory that is copied itself.
        if (
            name_problem(alias, limits.depth)
            or alias.partition("/")[0] in aliases
            or _clash(tarfile.TarInfo(alias), seen)
        ):
            continue
        if size_bytes > _COPIED_BYTES or name in with_links:  # in a copy, links would lead elsewhere
            link_texts[alias] = links.text_for(alias, name)
        else:
            _copy(target / name, target / alias)
    for name, text in link_texts.items():  # last, so that nothing is written through a link
        links.make(target, name, text)
    for name, modified_at in times.items():  # a directory only once it is filled
        os.utime(target / name, (modified_at, modified_at))


def _copy(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(source, target)
    else:
        shutil.copy(source, target)


def _member_problem(member: tarfile.TarInfo, limits: Limits) -> str:
    if member.issym() and not limits.plain:
        if len(os.fsencode(member.linkname)) > _PATH_BYTES or links.target_of(member.name, member.linkname) is None:
            return "a link that leads out of the directory"
    elif member.type not in (tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.DIRTYPE) or member.issparse():
        return "neither a plain file nor a directory"
    if member.mode & 0o7000:
        return "has a set-id or sticky bit"
    if member.size < 0:
        return "has a negative size"
    return name_problem(member.name, limits.depth)


def name_problem(name: str, depth: int) -> str:
    """Returns why a path is not allowed for a member; empty if it is."""
    encoded = name.encode(errors="replace")
    parts = encoded.split(b"/")
    if name.startswith("/"):
        return "an absolute path"
    if b"" in parts or b"." in parts or b".." in parts:
        return "a path with an empty part, '.' or '..'"
    if len(parts) > depth:
        return f"deeper than {depth} directories"
    if max(map(len, parts)) > 255:
        return "a name longer than 255 bytes"
    if len(encoded) > _PATH_BYTES:
        return f"a path longer than {_PATH_BYTES} bytes"
    if _FORBIDDEN_IN_NAMES.search(name):
        return "a name with a control character, a backslash or bytes that are not UTF-8"
    return ""


def _clash(member: tarfile.TarInfo, seen: dict[str, bool]) -> str:
    """Returns why the path conflicts with an earlier one on any kind of file system, so that all hosts agree."""
    folded = unicodedata.normalize("NFC", member.name).casefold()
    if folded in seen:
        return "the same path twice, or two that differ in case only"
    parts = folded.split("/")
    for length in range(1, len(parts)):
        if seen.setdefault("/".join(parts[:length]), True) is False:
            return "lies below a file"
    seen[folded] = member.isdir()
    return ""


def _write(tar: tarfile.TarFile, member: tarfile.TarInfo, path: Path, limits: Limits) -> None:
    if member.isdir():
        path.mkdir(mode=0o755, parents=True)
        if not limits.plain:
            _set_mode(path, member.mode | 0o700)  # it has to be filled, and removed in the end
        return
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    content = tar.extractfile(member)
    mode = 0o755 if member.mode & 0o100 else 0o644
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), mode)  # follows no link
    with os.fdopen(fd, "wb") as file:
        left = member.size
        while left and content is not None:
            chunk = content.read(min(left, _CHUNK_BYTES))
            if not chunk:
                raise ArchiveError(f"{member.name!r}: cut short")
            left -= len(chunk)
            file.write(chunk)
    if not limits.plain:
        _set_mode(path, member.mode | 0o400)


def _set_mode(path: Path, mode: int) -> None:
    with contextlib.suppress(PermissionError):  # some file systems, such as FAT, have no modes
        path.chmod(mode & 0o777)


class _Inflater:
    """The unpacked contents of a gzip as a file that is read forwards only, and within the limits."""

    def __init__(self, packed: io.BufferedIOBase | io.BufferedReader, limits: Limits) -> None:
        self._packed = packed
        self._limits = limits
        self._inflate = zlib.decompressobj(wbits=31)
        self._buffer = b""
        self._position = 0  # of the next byte to be read
        self._in = 0
        self._out = 0

    def tell(self) -> int:
        return self._position

    def seek(self, position: int, whence: int = 0) -> int:
        if whence != 0 or position < self._position:
            raise ArchiveError("it cannot be read from start to end")
        while self._position < position:
            if not self.read(min(_CHUNK_BYTES, position - self._position)):
                raise ArchiveError("cut short")
        return self._position

    def read(self, size: int) -> bytes:
        # The tar reader reads an extended header at once; those of our archives are small.
        if not 0 <= size <= _HEADER_BYTES:
            raise ArchiveError("an extended header is too large")
        while len(self._buffer) < size and not self._inflate.eof:
            if not self._more():
                raise ArchiveError("cut short")
        data, self._buffer = self._buffer[:size], self._buffer[size:]
        self._position += len(data)
        return data

    def finish(self) -> None:
        """Reads to the end: only zeros may follow the last member, and nothing may follow the gzip."""
        while data := self.read(_CHUNK_BYTES):
            if data.strip(b"\0"):
                raise ArchiveError("something follows the end of the archive")
        if self._inflate.unused_data or self._packed.read(1):
            raise ArchiveError("something follows the end of the archive")

    def _more(self) -> bool:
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
