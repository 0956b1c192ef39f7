"""Fetches what installer.py reads, and runs it: for the environments of projects, and for those of the code log."""

from __future__ import annotations

import asyncio
import os
import secrets
import sys
from pathlib import Path

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.blobs.trees import FETCH_FOR_S, HostTrees
from depalma.agent.environments import pythons
from depalma.agent.environments.directory import BROUGHT, DESCRIPTION, EXIT_CODES, runtime_directory
from depalma.agent.environments.network_variables import network_variables, without_logins
from depalma.agent.host_commands import HostCommandResult, HostCommands

_INSTALLER = os.path.join(os.path.dirname(__file__), "installer.py")
_INSTALL_FOR_S = 6 * 3600.0
_PRUNE_FOR_S = 600.0


class InstallerRuns:
    """Runs the installer on a directory `own` of environments, in the sandbox of `user`, if any."""

    def __init__(self, root: Path, commands: HostCommands, blobs: BlobTransfer, trees: HostTrees) -> None:
        self._runtime = runtime_directory(root)
        self._commands = commands
        self._blobs = blobs
        self._trees = trees

    async def fetch_lock(self, given: Path, description: str, brought: str, user: str = "") -> None:
        """Makes the directory `given`, with an `Environment` and the tree of the package files that a client brought.

        They are hard links, so the store may evict its own files meanwhile. Errors: BlobUnavailable, ArchiveError,
        OSError.
        """
        (given / BROUGHT).mkdir(parents=True)
        os.link(await self._blobs.have(description, FETCH_FOR_S), given / DESCRIPTION)
        if brought:
            for file in (await self._trees.have(brought, user, "package files")).iterdir():
                os.link(file, given / BROUGHT / file.name, follow_symlinks=False)

    async def install(self, own: Path, name: str, given: Path, user: str = "", **variables: str) -> tuple[int, str]:
        """Makes the environment `own/name`. Returns the exit code, and why it has failed. Errors: Interrupted."""
        done = await self._run(own, ["install", name, str(given), str(self._runtime)], user, _INSTALL_FOR_S, variables)
        has_said_why = done.exit_code in EXIT_CODES.values()
        return done.exit_code, without_logins(done.output if has_said_why else f"{done.output}{done.reason}").strip()

    async def prune(self, own: Path, kept: list[str], user: str = "") -> None:
        """Removes what no `kept` environment needs, while none is installed. Errors: Interrupted, OSError."""
        done = await self._run(own, ["prune", *kept], user, _PRUNE_FOR_S, {})
        if done.exit_code:
            raise OSError(done.output or done.reason)

    async def _run(
        self, own: Path, arguments: list[str], user: str, timeout_s: float, more: dict[str, str]
    ) -> HostCommandResult:
        variables = network_variables() | {"PATH": await asyncio.to_thread(pythons.search_path), "PWD": str(own)} | more
        argv, output = [sys.executable, _INSTALLER, *arguments], own / f"{secrets.token_hex(8)}.log"
        try:
            return await self._commands.run(argv, output, cwd=own, variables=variables, timeout_s=timeout_s, user=user)
        finally:
            output.unlink(missing_ok=True)
