"""What is kept of a stopped cluster's directory, as one small archive, and the directory that is made of it again."""

from __future__ import annotations

import gzip
import io
import json
import lzma
import shutil
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.compat.stored_cluster import CLUSTER_FILE, MASTERS

ARCHIVE, BACKUPS = "cluster.tar.xz", "backups.tar.xz"
#: A master's own log of commands; three conditions of it are kept. All else in its directory is the same everywhere.
RAFT = "raft"
CONDITIONS = ("snapshot-and-journal", "journal", "snapshot")
AGENTS = ("h1", "h2")
_GZIP_MAGIC = b"\x1f\x8b\x08"


def _identities() -> dict[bytes, bytes]:
    """Returns what agents know their machine by, after what stands for it in the archive: it is opened on the same."""
    files = {b"THIS-MACHINE": "/etc/machine-id", b"THIS-BOOT": "/proc/sys/kernel/random/boot_id"}
    found = {token: Path(file).read_bytes().strip() for token, file in files.items() if Path(file).exists()}
    return {token: value for token, value in found.items() if value}


def _lock(agent: Path) -> dict[bytes, bytes]:
    """Returns the same for the lock of an agent's directory: with another one, the directory is taken for a clone's."""
    held = (agent / "lock").stat()
    return {b"THIS-LOCK": f"{held.st_dev}/{held.st_ino}".encode()}


def pack(directory: Path, conditions: Path, target: Path, private: Iterable[str]) -> None:
    """Writes the archive; refuses to if anything in it names what is private. The same files make the same archive."""
    wanted = {Path(CLUSTER_FILE): directory / CLUSTER_FILE}
    for part, source in [("secrets", directory / "secrets"), ("master", directory / "m1"), (RAFT, conditions),
                         *((agent, directory / agent) for agent in AGENTS)]:  # fmt: skip
        wanted |= {Path(part, file.relative_to(source)): file for file in _files(source)}
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for name, file in sorted(wanted.items()):
            if name.parts[:2] == ("master", RAFT):
                continue
            entry = tarfile.TarInfo(name.as_posix())
            if file.is_symlink():
                entry.type, entry.linkname = tarfile.SYMTYPE, str(file.readlink())
                assert not file.readlink().is_absolute(), f"{name} leads to {entry.linkname}"
                archive.addfile(entry)
                continue
            if file.is_dir():
                entry.type, entry.mode = tarfile.DIRTYPE, 0o700
                archive.addfile(entry)
                continue
            content = file.read_bytes()
            if name.parts[0] in AGENTS:
                for token, value in (_identities() | _lock(directory / name.parts[0])).items():
                    content = content.replace(value, token)
            plain = gzip.decompress(content) if content.startswith(_GZIP_MAGIC) else content
            found = [each for each in (*private, *map(bytes.decode, _identities().values())) if each.encode() in plain]
            assert not found, f"{name} names {found}"
            entry.size, entry.mode = len(content), file.stat().st_mode & 0o777
            archive.addfile(entry, io.BytesIO(content))
    (target / ARCHIVE).write_bytes(lzma.compress(data.getvalue(), preset=9 | lzma.PRESET_EXTREME))


def _files(directory: Path) -> Iterator[Path]:
    """Yields files, links and directories but Python environments, which name this machine. Agents make them again."""
    for path in directory.iterdir():
        if path.is_file() or path.is_symlink():
            yield path
        elif path.is_dir() and path.name != "environments" and not (path / "pyvenv.cfg").exists():
            yield path
            yield from _files(path)


def unpack(stored: Path, condition: str, directory: Path) -> None:
    """Makes the directory of the cluster, in which each master has its log in this condition."""
    with tarfile.open(stored / ARCHIVE) as archive:
        archive.extractall(directory)
    for agent in AGENTS:
        (directory / agent / "lock").touch()
        identities = _identities() | _lock(directory / agent)
        for file in filter(Path.is_file, (directory / agent).rglob("*")):
            for token, value in identities.items():
                if token in (content := file.read_bytes()):
                    file.write_bytes(content.replace(token, value))
    for master in MASTERS:
        shutil.copytree(directory / "master", directory / master)
        shutil.copytree(directory / RAFT / condition, directory / master / RAFT)
        identity = directory / master / RAFT / "identity"  # whose log it is: all that differs between masters
        identity.write_text(json.dumps(json.loads(identity.read_text()) | {"member": master}))
    for directory_of in (directory, *directory.rglob("*")):
        if directory_of.is_dir():
            directory_of.chmod(0o700)
