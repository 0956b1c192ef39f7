"""Decides which names a user may add to the code log.

All jobs import from one code tree, so what one user adds must not replace or shadow a module that another imports.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterable

from depalma.common.files.archive import top_level_names
from depalma.errors import ArchiveError
from depalma.master.api.caller import Caller
from depalma.master.api.permissions import refusal
from depalma.master.api.problems import Problem
from depalma.master.api.services import Services
from depalma.master.blobs.service import UnknownBlob
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddCode
from depalma.model.software.code_tree import COMMAND
from depalma.shipping.installed_modules import installed_among

#: How long hosts may take to report which of the names are installed on them.
ASK_S = 3.0
#: Modules that Python or a worker imports, or tries to import, by itself. The last ones are in the standard library of
#: other versions of Python.
_RESERVED = frozenset(
    {
        "sitecustomize", "usercustomize", "apport_python_hook", "org", "depalma", "cloudpickle", "msgspec", "psutil",
        "yaml", "click", "rich", "aiohttp", "typing_extensions", "pip", "setuptools",
        *(name.lower() for name in sys.stdlib_module_names), "annotationlib", "compression", "distutils", "imp",
    }
)  # fmt: skip


def _importable(names: Iterable[str]) -> frozenset[str]:
    """Returns the module names of files: `helpers`, `helpers.py` and `helpers.abi3.so` all give `helpers`."""
    return frozenset(name.partition(".")[0].lower() for name in names)


class CodeNames:
    """Checks the names of new entries of the code log, and caches the top-level modules of its wheels."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._in_wheel: dict[str, frozenset[str]] = {}

    async def check(self, command: AddCode, caller: Caller, state: ClusterState) -> None:
        """Checks an entry that a user adds to the code log, the list of code changes that all hosts apply.

        All jobs import from that code. So the entry must not add requirements, nor shadow a module that is reserved, is
        installed, or belongs to another user.

        Errors: Problem not_authorised, bad_field; UnknownBlob.
        """
        try:  # Every archive is read, not only a wheel: an entry that hosts cannot unpack would block their code log.
            members = await self._members(command.chunked or command.digest)
        except ArchiveError as error:
            raise Problem("bad_field", f"digest: {error}; allowed: what `depalmactl code add` packs") from None
        wanted = _importable([command.name]).union(members if command.kind == "wheel" else ())
        owners = await self._owners(state)
        for name in sorted(wanted):
            if name in _RESERVED or name.startswith("_"):
                raise refusal(f"everybody's tasks may import {name}; choose another name, or ask an administrator")
            if owners.get(name, caller.name) != caller.name:
                raise refusal(f"the name {name} in the code log is not yours; choose another, or ask an administrator")
        in_force = state.code_in_force().get(command.name)
        if command.lock or command.requirements not in ("", in_force and in_force.requirements):
            raise refusal("requirements are installed for everybody's tasks; ask an administrator to add them")
        await self._check_not_installed(tuple(wanted))

    async def _check_not_installed(self, names: tuple[str, ...]) -> None:
        """Refuses names of packages that are installed on this master or on a connected host.

        Hosts that are switched off cannot be asked, so the master's own packages stand in for theirs.
        """
        places = dict.fromkeys(await asyncio.to_thread(installed_among, names), self._services.master_id)
        if places := places or await self._services.sessions.queries.installed(names, ASK_S):
            name, place = min(places.items())
            advice = "choose another name, or ask an administrator"
            raise refusal(f"{name} is installed on {place}, and this would hide it from everybody's tasks; {advice}")

    async def _owners(self, state: ClusterState) -> dict[str, str]:
        """Returns the owner of each module name in the code log, which is the user who added it first."""
        owners: dict[str, str] = {}
        for entry in state.code:
            if entry.kind == COMMAND or entry.is_rollback:
                continue
            if entry.kind == "wheel" and entry.digest not in self._in_wheel:
                try:
                    self._in_wheel[entry.digest] = await self._members(entry.blob)
                except ArchiveError, UnknownBlob:
                    self._in_wheel[entry.digest] = frozenset()  # no host can unpack it either
            for name in _importable([entry.name]).union(self._in_wheel[entry.digest] if entry.kind == "wheel" else ()):
                owners.setdefault(name, entry.added_by)
        return owners

    async def _members(self, digest: str) -> frozenset[str]:
        """Returns the top-level module names in the archive with this digest."""
        return _importable(await asyncio.to_thread(top_level_names, await self._services.blobs.fetch(digest)))
