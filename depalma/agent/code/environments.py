"""Python environments for code with requirements, and the host-wide commands that may use one.

The installer of projects makes them, with the agent's own Python. An environment is made at its final path, because it
cannot be moved, and is complete once it has a file `.complete`. The agent's own packages come after those of the
environment, so that workers find what they need.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import platform
import shutil
import sys
import time
from collections.abc import Collection
from pathlib import Path

import msgspec

import depalma
from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.code.code_directory import CodeDirectory
from depalma.agent.environments.directory import BROUGHT, DESCRIPTION, UNLOCKED
from depalma.agent.host_commands import HostCommands, Interrupted
from depalma.agent.projects.installer_runs import InstallerRuns
from depalma.errors import DepalmaError
from depalma.model.software.code_tree import CodeEntry, CodeLock, lock_of, requirements_of
from depalma.model.software.projects import Environment

log = logging.getLogger(__name__)

_COMPLETE = ".complete"
_FETCH_FOR_S = 60.0
_NAME_LENGTH = 32
_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
#: A failed installation is not tried again earlier, unless a user asks for it.
_FAILED_FOR_S = 10.0


class EnvironmentFailed(DepalmaError):
    """The requirements cannot be installed here; the message ends with the installer's last lines."""


class CommandFailed(DepalmaError):
    """A host-wide command failed here; it is not run again by itself."""

    def __init__(self, index: int, reason: str, exit_code: int, output: str) -> None:
        super().__init__(f"command {index}: {reason}")
        self.index, self.exit_code, self.output = index, exit_code, output


class Environments:
    """The environments of this host, of which the `keep` last used stay."""

    def __init__(
        self, directory: CodeDirectory, blobs: BlobTransfer, commands: HostCommands, installer: InstallerRuns, keep: int
    ) -> None:
        self._directory = directory
        self._root = directory.root / "envs"
        self._blobs = blobs
        self._commands = commands
        self._installer = installer
        self._keep = keep
        self._pruning = asyncio.Lock()
        self._locks: dict[str, asyncio.Lock] = {}
        self._failed: dict[str, tuple[float, EnvironmentFailed]] = {}
        self._root.mkdir(mode=0o700, exist_ok=True)
        for left in self._root.glob("?" * _NAME_LENGTH):
            if not (left / _COMPLETE).exists():
                shutil.rmtree(left, ignore_errors=True)  # of an agent that was killed

    def path(self, tree: dict[str, CodeEntry]) -> Path | None:
        """Returns the virtual environment of a code tree; None if it has no requirements.

        It is named by the version of Python, and by the lock or else the requirements files.
        """
        lock = _usable_lock(tree)
        digests = (lock.environment,) if lock else requirements_of(tree)
        text = "\n".join([f"{platform.python_implementation()} {platform.python_version()}", *digests])
        return self._root / hashlib.sha256(text.encode()).hexdigest()[:_NAME_LENGTH] if digests else None

    def try_again(self) -> None:
        """Forgets failed installations, so that the next `have` retries without waiting."""
        self._failed.clear()

    async def have(self, tree: dict[str, CodeEntry]) -> None:
        """Installs the virtual environment of a code tree, unless it exists or the tree needs none.

        A failure is raised again for `_FAILED_FOR_S` without a retry. Errors: EnvironmentFailed, BlobUnavailable,
        ArchiveError, Interrupted, OSError.
        """
        if (path := self.path(tree)) is None:
            return
        name = path.name
        async with self._locks.setdefault(name, asyncio.Lock()):
            if (path / _COMPLETE).exists():
                os.utime(path / _COMPLETE)
                _link_own_packages(path)
                return
            at, error = self._failed.get(name, (0.0, None))
            if error is not None and time.monotonic() < at + _FAILED_FOR_S:
                raise error
            try:
                await self._install(path, tree)
            except EnvironmentFailed as error:
                self._failed[name] = (time.monotonic(), error)
                raise
            finally:
                if not (path / _COMPLETE).exists():
                    await asyncio.to_thread(shutil.rmtree, path, ignore_errors=True)

    async def _install(self, path: Path, tree: dict[str, CodeEntry]) -> None:
        """Has the installer make the environment of a code tree at `path`, and marks it as complete."""
        given = path.with_suffix(".given")
        async with self._pruning:
            shutil.rmtree(given, ignore_errors=True)  # of an agent that was killed
        try:
            await self._fetch_inputs(given, tree)
            # Tasks in a sandbox cannot write bytecode, and would compile each module at each start.
            exit_code, why = await self._installer.install(self._root, path.name, given, UV_COMPILE_BYTECODE="1")
        finally:
            shutil.rmtree(given, ignore_errors=True)
        if exit_code:
            raise EnvironmentFailed(f"the requirements cannot be installed:\n{why}")
        _link_own_packages(path)
        (path / _COMPLETE).touch()

    async def _fetch_inputs(self, given: Path, tree: dict[str, CodeEntry]) -> None:
        """Fetches what the installer reads: the lock of a code tree, or else its requirements files."""
        if lock := _usable_lock(tree):
            await self._installer.fetch_lock(given, lock.environment, lock.wheels)
            return
        for directory in (BROUGHT, UNLOCKED):
            (given / directory).mkdir(parents=True)
        (given / DESCRIPTION).write_bytes(msgspec.json.encode(Environment(python=_PYTHON)))
        for digest in requirements_of(tree):
            await self._blobs.fetch(digest, given / UNLOCKED / f"{digest}.txt", _FETCH_FOR_S)

    def evict(self, in_use: Collection[Path | None]) -> set[Path]:
        """Removes the least recently used environments beyond `keep`, unless in use, and returns them. Blocks."""
        found = sorted(
            ((mark.stat().st_mtime, mark.parent) for mark in self._root.glob(f"*/{_COMPLETE}")), reverse=True
        )
        gone = {path for _, path in found[self._keep :] if path not in in_use}
        for path in gone:
            (path / _COMPLETE).unlink()
            shutil.rmtree(path, ignore_errors=True)
        return gone

    async def prune(self) -> None:
        """Removes the packages that no environment has. While one is installed, they stay until the next call."""
        async with self._pruning:
            if any(lock.locked() for lock in self._locks.values()):
                return
            try:
                await self._installer.prune(
                    self._root, [mark.parent.name for mark in self._root.glob(f"*/{_COMPLETE}")]
                )
            except (Interrupted, OSError) as error:
                log.warning("the unused packages of the code log cannot be removed: %s", error)

    async def run_command(self, entry: CodeEntry, environment: Path | None) -> tuple[int, str]:
        """Runs a host-wide command. Returns (0, its last lines). Errors: CommandFailed, Interrupted."""
        tree = str(self._directory.root / "trees" / str(entry.index))
        python_path = os.pathsep.join(filter(None, [tree, os.environ.get("PYTHONPATH", "")]))
        variables = {"DEPALMA_CODE_INDEX": str(entry.index), "DEPALMA_CODE_DIR": tree, "PYTHONPATH": python_path}
        if environment is not None:
            path = os.pathsep.join([f"{environment}/bin", os.environ.get("PATH", os.defpath)])
            variables |= {"VIRTUAL_ENV": str(environment), "PATH": path}
        output = self._directory.runs / f"{entry.index}.log"
        done = await self._commands.run(
            list(entry.argv), output, cwd=self._directory.runs, variables=variables, timeout_s=entry.timeout_s
        )
        if done.exit_code:
            raise CommandFailed(entry.index, done.reason, done.exit_code, done.output)
        return 0, done.output


def _usable_lock(tree: dict[str, CodeEntry]) -> CodeLock | None:
    """Returns the lock of a code tree if it was made for this agent's Python, which an upgrade may have replaced."""
    lock = lock_of(tree)
    return lock if lock and lock.python == _PYTHON else None


def _link_own_packages(environment: Path) -> None:
    """Writes a `.pth` file that lets a virtual environment import the agent's own packages.

    The file is checked at each use, because an upgrade of the agent moves those packages to another directory.
    """
    text = "".join(f"{line}\n" for line in _own_path())
    for site in environment.glob("lib/python*/site-packages"):
        file = site / "zz_depalma.pth"
        if not file.exists() or file.read_text() != text:
            file.write_text(text)


def _own_path() -> list[str]:
    """Returns the directories from which this process imports packages that do not come with Python."""
    own = str(Path(depalma.__file__).resolve().parents[1])
    installed = [path for path in sys.path if Path(path).name in ("site-packages", "dist-packages")]
    return list(dict.fromkeys([*installed, own]))
