"""Writes a job's code as a `.tar.gz`, on a master: its project snapshot, its script, and a lock of its packages."""

from __future__ import annotations

import hashlib
import io
import posixpath
import tarfile
import tomllib
import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from typing import Any, Protocol

import msgspec
import tomli_w

from depalma.common.files import names, sparse
from depalma.common.files.trees import MAX_LAYERS, Kind, Member, Tree
from depalma.errors import ArchiveError
from depalma.model.data.digests import is_chunked
from depalma.model.data.manifests import Chunk, Manifest
from depalma.model.data.path_claims import OWN_DIRECTORY
from depalma.model.jobs import JobSpec, Payload, Project, Script
from depalma.model.software.projects import (
    FETCHED_FILES,
    FETCHED_LOCK,
    Environment,
    FetchedSettings,
    decides_packages,
    inline_metadata,
)

_PIECE_BYTES = 1 << 20
#: A script and a lock are held in memory.
_MAX_TEXT_BYTES = 64 << 20
_GZIP_FORMAT = 31
_WITHHELD = b"The job was sent with a script. Unless the snapshot has it, only the job's user can fetch it.\n"


class Store(Protocol):
    """Reads verified blobs."""

    def manifest(self, digest: str) -> Manifest: ...
    def chunk(self, manifest: Manifest, chunk: Chunk) -> bytes: ...
    def plain(self, digest: str) -> bytes: ...


class CodeArchive:
    """Opens all parts at once, so that a missing one is noticed before anything is sent.

    Errors of all methods: ArchiveError, and those of the store.
    """

    def __init__(self, job: int, spec: JobSpec, store: Store, *, with_script: bool, made_at: float) -> None:
        project = spec.project or Project()
        self._store = store
        self._made_at = made_at
        self._source = _StoredTree(store, project.source) if project.source else None
        self._package_files: set[str] = set()  #: those that the lock needs and that no server has
        self._texts: dict[str, tuple[bytes, int]] = {}  #: contents and mode, by name
        self._script_metadata = b""
        script = ""
        try:
            if spec.script and not with_script:
                self._texts["SCRIPT-NOT-INCLUDED.txt"] = (_WITHHELD, 0o644)
            elif isinstance(spec.script, Script):
                script = self._add_script(spec.script.name, self._open(spec.script.text).read())
            elif spec.script and spec.inputs:
                script = self._add_script(*self._script_among(spec.inputs))
            if project.environment:
                self._add_lock(job, project, project.environment, script)
        except (tarfile.TarError, msgspec.DecodeError, ValueError, TypeError, AttributeError) as error:
            raise ArchiveError(f"its script or its lock cannot be read: {error}") from error
        self._wheels = _StoredTree(store, project.wheels) if project.wheels and self._package_files else None

    def pieces(self) -> Iterator[bytes]:
        """Yields the gzipped archive in pieces, none of which is empty."""
        packer, waiting = zlib.compressobj(zlib.Z_BEST_SPEED, wbits=_GZIP_FORMAT), bytearray()
        for data in self._tar():
            waiting += data
            if len(waiting) >= _PIECE_BYTES:
                yield packer.compress(waiting) + packer.flush(zlib.Z_SYNC_FLUSH)
                waiting.clear()
        yield packer.compress(waiting) + packer.flush()

    def _tar(self) -> Iterator[bytes]:
        """Yields the uncompressed tar: the project snapshot, the package files, and then the script and the lock."""
        if self._source:  # A job that ran fetched code has the earlier lock in its snapshot.
            yield from self._source.as_tar("", lambda name: name not in self._texts)
        if self._wheels:
            yield from self._wheels.as_tar(f"{FETCHED_FILES}/", self._package_files.__contains__)
        for name, (data, mode) in self._texts.items():
            info = tarfile.TarInfo(name)
            info.size, info.mode, info.mtime = len(data), mode, int(self._made_at)
            yield from _tar_member(info, [data])
        yield bytes(2 * tarfile.BLOCKSIZE)

    def _open(self, payload: Payload) -> io.BufferedReader[_PieceReader]:
        """Opens a payload as a stream, whether it is inline, a plain blob or a chunked blob."""
        pieces: Iterable[bytes]
        if is_chunked(payload.digest):
            manifest = self._store.manifest(payload.digest)
            pieces = (self._store.chunk(manifest, chunk) for chunk in manifest)
        else:
            pieces = [self._store.plain(payload.digest) if payload.digest else payload.inline]
        return io.BufferedReader(_PieceReader(pieces))

    def _add_script(self, name: str, text: bytes) -> str:
        """Adds the job's script to the archive, unless the project snapshot has an equal file. Returns its path there.

        The script's name gets the prefix `submitted-` if the project snapshot has something else of that name.
        """
        self._script_metadata = inline_metadata(text)
        taken = set()
        if self._source:
            for member in self._source.tree.members():
                path = member.entry.path
                is_alike = posixpath.basename(path) == name and member.entry.size_bytes == len(text)
                if is_alike and b"".join(self._source.stored_bytes(member)) == text:
                    return path
                taken.add(path.partition("/")[0])
        place = name
        while place.partition("/")[0] in taken:
            place = f"submitted-{place}"
        self._texts[place] = (text, 0o755)
        return place

    def _script_among(self, inputs: Payload) -> tuple[str, bytes]:
        """Returns the name and the contents of a script that a client up to 0.7 has put among the inputs.

        The file that starts the script is not taken, because it may have values of the job's variables.
        """
        with tarfile.open(fileobj=self._open(inputs), mode="r|*") as archive:
            for info in archive:
                directory, name = posixpath.split(info.name)
                is_script = directory == f"{OWN_DIRECTORY}/script" and info.isfile() and not names.path_problem(name)
                if is_script and info.size <= _MAX_TEXT_BYTES and (file := archive.extractfile(info)):
                    return name, file.read()
        raise ArchiveError("its script is not among its inputs")

    def _made_from(self, script: str) -> dict[str, str]:
        """Returns the SHA-256 of each file of the project that decides its packages, by path.

        This becomes `FetchedSettings.made_from`, by which later edits of these files can be noticed.
        """
        digests = {}
        if self._source:
            built = {name.partition("-")[0] for name in self._package_files}
            digests["requirements.txt"] = hashlib.sha256().hexdigest()  # To add this file is an edit too.
            for member in self._source.tree.members():
                entry = member.entry
                digests.pop(entry.path, None)
                has_contents = entry.kind not in (Kind.DIRECTORY, Kind.LINK) and not entry.same_file
                if has_contents and entry.path.isprintable() and decides_packages(entry.path, built):
                    digests[entry.path] = self._source.sha256(member)
        digests.pop(script, None)
        if self._script_metadata:
            digests[script] = hashlib.sha256(self._script_metadata).hexdigest()
        return digests

    def _add_lock(self, job: int, project: Project, stored: Payload, script: str) -> None:
        """Adds the job's environment as a `pylock.toml`, with Depalma's further settings in `[tool.depalma]`.

        The package files that the lock names by path are noted for the archive, and their paths rewritten to lead
        there.
        """
        environment = msgspec.json.decode(self._open(stored).read(_MAX_TEXT_BYTES), type=Environment)
        lock: dict[str, Any] = {"lock-version": "1.0", "created-by": "depalma", "packages": []}
        lock |= tomllib.loads(environment.pylock)
        for package in lock["packages"]:
            for file in (*package.get("wheels", ()), package.get("sdist", {}), package.get("archive", {})):
                if "path" in file:
                    self._package_files.add(file["path"])
                    file["path"] = f"{FETCHED_FILES}/{file['path']}"
        settings = FetchedSettings(
            job=job,
            python=environment.python,
            conda=environment.conda,
            builds=environment.builds,
            variables=environment.variables,
            import_paths=project.import_paths,
            script=script,
            made_from=self._made_from(script),
        )
        lock["tool"] = {"depalma": msgspec.to_builtins(settings)}
        heading = f"# The packages of job {job}. Depalma uses them for this directory until you delete this file.\n"
        self._texts[FETCHED_LOCK] = ((heading + tomli_w.dumps(lock)).encode(), 0o644)


class _StoredTree:
    """Reads the files of a tree straight from the blob store, without unpacking the tree."""

    def __init__(self, store: Store, payload: Payload) -> None:
        self._manifest = store.manifest(payload.digest)
        # Neighbouring small files share a chunk, of which each layer has one in use.
        self._read = lru_cache(MAX_LAYERS)(partial(store.chunk, self._manifest))
        self.tree = Tree(self._manifest, self._read)

    def as_tar(self, prefix: str, is_wanted: Callable[[str], bool]) -> Iterator[bytes]:
        """Yields the wanted entries of the tree as tar members whose names begin with `prefix`."""
        for member in self.tree.members():
            entry = member.entry
            if not is_wanted(entry.path):
                continue
            info = tarfile.TarInfo(prefix + entry.path)
            info.mode, info.mtime = entry.attributes.mode & 0o777, (entry.modified_ns or 0) / 1e9
            if entry.kind == Kind.DIRECTORY:
                info.type = tarfile.DIRTYPE
            elif entry.kind == Kind.LINK:
                info.type, info.linkname = tarfile.SYMTYPE, entry.link_text
            elif entry.same_file:
                info.type, info.linkname = tarfile.LNKTYPE, prefix + names.unescaped(entry.same_file)
            else:
                info.size = sparse.end_of(entry.extents)
            yield from _tar_member(info, self._contents(member) if info.size else ())

    def sha256(self, member: Member) -> str:
        digest = hashlib.sha256()
        for data in self._contents(member):
            digest.update(data)
        return digest.hexdigest()

    def stored_bytes(self, member: Member) -> Iterator[bytes]:
        """Yields the bytes of a file without its holes: a large file's own chunks, or a small file's part of a pack."""
        for number in member.chunks:
            data = self._read(self._manifest[number])
            yield data if member.entry.is_large else data[member.offset : member.offset + member.entry.size_bytes]

    def _contents(self, member: Member) -> Iterator[bytes]:
        """Yields the bytes of a file, with zeros for its holes."""
        stored, position = io.BufferedReader(_PieceReader(self.stored_bytes(member))), 0
        for offset, length in member.entry.extents:
            yield from map(bytes, _piece_sizes(offset - position))
            yield from map(stored.read, _piece_sizes(length))
            position = offset + length


class _PieceReader(io.RawIOBase):
    """Reads a sequence of pieces as a file."""

    name = ""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._piece = io.BytesIO()

    def readable(self) -> bool:
        """Tells `io.BufferedReader`, which refuses other streams, that this one can be read."""
        return True

    def readinto(self, buffer: Any) -> int:
        """Fills `buffer` from the current piece, or from the next if that is used up; returns 0 after the last."""
        if count := self._piece.readinto(buffer):
            return count
        self._piece = io.BytesIO(next(self._pieces, b""))
        return self._piece.readinto(buffer)


def _piece_sizes(size_bytes: int) -> Iterator[int]:
    """Divides a number of bytes into the sizes of pieces of at most `_PIECE_BYTES`, to bound the memory in use."""
    return (min(_PIECE_BYTES, size_bytes - done) for done in range(0, size_bytes, _PIECE_BYTES))


def _tar_member(info: tarfile.TarInfo, contents: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the header of a tar member, its contents, and the padding up to a whole block."""
    yield info.tobuf(tarfile.PAX_FORMAT)
    yield from contents
    yield bytes(-info.size % tarfile.BLOCKSIZE)
