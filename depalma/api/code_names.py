"""Whose a name in the code log is. All jobs import from one tree, so what one user adds must not replace what another
imports."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterable

from depalma.api.caller import Caller
from depalma.api.permissions import refusal
from depalma.api.problems import Problem
from depalma.api.services import Services
from depalma.blobs.service import UnknownBlob
from depalma.errors import ArchiveError
from depalma.files.archive import top_level_names
from depalma.model.code_tree import COMMAND
from depalma.shipping.installed_modules import installed_among
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import AddCode, AppendCode

#: How long hosts have to say what is installed there.
ASK_S = 3.0
#: What Python or a worker imports without being asked, or tries to; the last ones are of other versions of Python.
_RESERVED = frozenset(
    {
        "sitecustomize", "usercustomize", "apport_python_hook", "org", "depalma", "cloudpickle", "msgspec", "psutil",
        "yaml", "click", "rich", "aiohttp", "typing_extensions", "pip", "setuptools",
        *(name.lower() for name in sys.stdlib_module_names), "annotationlib", "compression", "distutils", "imp",
    }
)  # fmt: skip


def _importable(names: Iterable[str]) -> frozenset[str]:
    """Returns the names as `import` takes them: `helpers`, `helpers.py` and `helpers.abi3.so` are one."""
    return frozenset(name.partition(".")[0].lower() for name in names)


class CodeNames:
    """Checks new entries against the code log; remembers what is in its wheels."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._in_wheel: dict[str, frozenset[str]] = {}

    async def check(self, command: AddCode | AppendCode, caller: Caller, state: ClusterState) -> None:
        """Returns if a user may add this entry. Errors: Problem not_authorised, bad_field; UnknownBlob."""
        try:  # of every kind: hosts do not get past an entry that they cannot unpack
            members = await self._members((isinstance(command, AppendCode) and command.chunked) or command.digest)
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
        if isinstance(command, AppendCode) and command.requirements not in ("", in_force and in_force.requirements):
            raise refusal("requirements are installed for everybody's tasks; ask an administrator to add them")
        await self._check_not_installed(tuple(wanted))

    async def _check_not_installed(self, names: tuple[str, ...]) -> None:
        """The master's own packages stand for those of hosts that are switched off."""
        places = dict.fromkeys(await asyncio.to_thread(installed_among, names), self._services.master_id)
        if places := places or await self._services.sessions.queries.installed(names, ASK_S):
            name, place = min(places.items())
            advice = "choose another name, or ask an administrator"
            raise refusal(f"{name} is installed on {place}, and this would hide it from everybody's tasks; {advice}")

    async def _owners(self, state: ClusterState) -> dict[str, str]:
        """Returns who added each name first."""
        owners: dict[str, str] = {}
        for entry in state.code:
            if entry.kind == COMMAND or entry.rollback_of:
                continue
            if entry.kind == "wheel" and entry.digest not in self._in_wheel:
                try:
                    self._in_wheel[entry.digest] = await self._members(entry.blob)
                except (ArchiveError, UnknownBlob):
                    self._in_wheel[entry.digest] = frozenset()  # no host can unpack it either
            for name in _importable([entry.name]).union(self._in_wheel[entry.digest] if entry.kind == "wheel" else ()):
                owners.setdefault(name, entry.added_by)
        return owners

    async def _members(self, digest: str) -> frozenset[str]:
        return _importable(await asyncio.to_thread(top_level_names, await self._services.blobs.fetch(digest)))
