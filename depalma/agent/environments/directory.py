"""The files of one user's environments, as the agent handles them.

```
environments/USER/own/DIGEST/     an environment; USER is `-` for jobs of the shared token
environments/USER/own/files/      downloaded and built packages, for all of the user's environments
environments/USER/own/cache/      unpacked packages, to which the environments have hard links
environments/USER/given/DIGEST/   read-only for the user: what an installation is given
environments/USER/ready/DIGEST    hidden from the user: the environment is complete; the file's time is its last use
environments/USER/unsynced        hidden: the boot during which files were written that may not be on the disk yet
```

The user's tasks can put a link anywhere in `own/`, so the agent follows none when it reads or removes files there.
"""

from __future__ import annotations

import contextlib
import glob
import os
import re
import secrets
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from depalma.agent.directory.agent_directory import move, opened_directory, remove_recursively
from depalma.agent.directory.untrusted_files import open_regular
from depalma.agent.monitor.clock import boot_id
from depalma.agent.monitor.namespaces import call
from depalma.common.files.durable import replace_file
from depalma.model.software.environments import FailureKind

#: In an environment: the files that it was made of, a line `DIRECTORY/NAME` for each, below `files/`.
FILE_LIST = ".depalma-files"
#: In a conda environment: the variables that its activation sets (projects/activation.py).
ACTIVATION = ".depalma-activation"
#: In `given/DIGEST/`: the `Environment`, a directory with the client's files, and an archive with another host's.
DESCRIPTION, BROUGHT, FROM_OTHER_HOST = "environment.json", "brought", "packages.tar"
#: There too, for the code log only: a directory with requirements files that nobody has locked.
UNLOCKED = "unlocked"
#: The installer's exit code for each kind of failure.
EXIT_CODES: dict[FailureKind, int] = {"lock": 10, "network": 11, "host": 12}
_SHARED_TOKEN = "-"
_MAX_ACTIVATION_BYTES = 1 << 17
_MAX_LIST_BYTES = 4 << 20


def runtime_directory(root: Path) -> Path:
    """Returns the directory that lends parts of Depalma to all environments (projects/runtime.py)."""
    return root / "environments" / ".runtime"


def users_with_files(root: Path) -> list[str]:
    """Returns the users who have a directory."""
    names = [own.parent.name for own in root.glob("environments/*/own")]
    return ["" if name == _SHARED_TOKEN else name for name in names]


class EnvironmentDirectory:
    """The directory of one user. All methods may raise OSError."""

    def __init__(self, root: Path, user: str) -> None:
        self._trash = root / "trash"
        self._top = root / "environments" / (user or _SHARED_TOKEN)
        self.own = self._top / "own"
        self.given = self._top / "given"
        self._ready = self._top / "ready"
        self._unsynced = self._top / "unsynced"

    @staticmethod
    def path_of(root: Path, user: str, digest: str) -> str:
        """Returns where an environment is."""
        return f"{root}/environments/{user or _SHARED_TOKEN}/own/{digest}"

    def create(self) -> None:
        """Makes the directories, unless they exist."""
        for directory in (self._top, self.own, self.given, self._ready):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)

    def recover(self) -> dict[str, float]:
        """Removes what a crash may have damaged. Returns when each complete environment was last used."""
        if self._unsynced.exists() and self._unsynced.read_text().strip() != boot_id():
            self.clear()  # After a power cut any file of the shared cache may be empty.
            self._unsynced.unlink()
        for inputs in self.given.iterdir():
            self.discard(inputs)
        return {record.name: record.stat().st_mtime for record in self._ready.iterdir()}

    def begin_writing(self) -> None:
        """Records on the disk that files are not safe from a power cut until `sync` (blocks)."""
        self.create()
        if not self._unsynced.exists():
            replace_file(self._unsynced, f"{boot_id()}\n".encode())

    def sync(self) -> None:
        """Writes all files to the disk (blocks)."""
        if self._unsynced.exists():
            with self._unsynced.open() as file:
                call("syncfs", file.fileno())
            self._unsynced.unlink()

    def mark_ready(self, digest: str) -> None:
        """Records that an environment is complete, and which packages it has."""
        (self._ready / digest).write_bytes(self._contents(digest))

    def mark_used(self, digest: str) -> None:
        """Records that an environment was used, in the time of its `ready` file, which outlasts the agent."""
        os.utime(self._ready / digest)

    def is_intact(self, digest: str) -> bool:
        """Returns whether an environment still has its Python and the same packages (blocks)."""
        if (self.own / digest / "conda-meta").exists() and not (self.own / digest / ACTIVATION).exists():
            return False  # A conda environment does not work without the variables that activate it.
        return (self._ready / digest).read_bytes() == self._contents(digest)

    def _contents(self, digest: str) -> bytes:
        """Returns a fingerprint of an environment: the names of its installed packages and of two key files."""
        environment = self.own / digest
        names = glob.glob("lib/python*/site-packages/*.dist-info", root_dir=environment)
        names += [name for name in (FILE_LIST, "bin/python") if os.path.exists(environment / name)]
        return os.fsencode("\n".join(sorted(names)))

    def version_of(self, digest: str, package: str) -> str:
        """Returns the version of a package that was installed in a complete environment; empty if it has none."""
        pattern = rf"/{re.escape(package)}-([^/-]+)\.dist-info$"
        found = re.search(pattern, os.fsdecode((self._ready / digest).read_bytes()), re.MULTILINE)
        return found[1] if found else ""

    def activation(self, digest: str) -> bytes:
        """Returns the stored variables that activate a conda environment; empty bytes for any other environment."""
        try:
            with self._open(f"{digest}/{ACTIVATION}") as file:
                return file.read(_MAX_ACTIVATION_BYTES)
        except FileNotFoundError:
            return b""

    def remove(self, digest: str) -> None:
        """Removes an environment, whether it is complete or not."""
        (self._ready / digest).unlink(missing_ok=True)
        self.discard(self.own / digest)

    def clear(self) -> None:
        """Removes all environments and caches. The directories stay, because a sandbox may have mounted them."""
        for path in (*self._ready.iterdir(), *self.own.iterdir()):
            self.discard(path)

    def discard(self, path: Path) -> None:
        """Moves a file or directory to the agent's trash, if it exists."""
        with contextlib.suppress(FileNotFoundError):
            move(str(path), f"{self._trash}/environment.{secrets.token_hex(8)}")

    def delete_discarded(self) -> None:
        """Deletes the environments in the trash. Blocks.

        It has to precede pruning, because uv from 0.14 on prunes no cached file that has another hard link.
        """
        for path in self._trash.glob("environment.*"):
            remove_recursively(path)

    def size_bytes(self) -> int:
        """Returns the disk space of all files, each counted once however many links it has (blocks)."""
        blocks: dict[int, int] = {}
        pending = [str(self.own)]
        while pending:
            with contextlib.suppress(OSError), os.scandir(pending.pop()) as entries:
                for entry in entries:
                    if entry.inode() not in blocks:
                        blocks[entry.inode()] = entry.stat(follow_symlinks=False).st_blocks
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
        return 512 * sum(blocks.values())

    def pack_files(self, digest: str, target: Path) -> None:
        """Writes a tar archive of the files that an environment was made of, for other hosts (blocks)."""
        with self._open(f"{digest}/{FILE_LIST}") as file:
            names = file.read(_MAX_LIST_BYTES).decode("ascii", "replace").split()
        with tarfile.open(target, "w") as archive:
            for name in sorted(set(names)):
                with self._open(f"files/{name}") as file:
                    member = tarfile.TarInfo(name.rpartition("/")[2])
                    member.size = os.fstat(file.fileno()).st_size
                    archive.addfile(member, file)

    @contextlib.contextmanager
    def _open(self, path: str) -> Iterator[BinaryIO]:
        """Opens a regular file below `own/` without following any link."""
        *directories, name = path.split("/")
        if ".." in directories or "\0" in path:
            raise OSError(f"{path!r} is not a package file")
        with contextlib.ExitStack() as opened:
            here = str(self.own)
            for directory in directories:
                here = opened.enter_context(opened_directory(f"{here}/{directory}"))
            yield opened.enter_context(open_regular(f"{here}/{name}"))
