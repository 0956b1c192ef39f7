"""Finds the environments of an image that an entry point or a script may activate. It runs inside the image."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

#: As deep as `/home/user/.cache/pypoetry/virtualenvs/NAME`.
_MOST_DEPTH = 6
#: Directories that are large, that have the private environments of tools, or that are Depalma's own.
_SKIPPED = frozenset({"site-packages", "dist-packages", "node_modules", "pkgs", "pipx", "uv", ".depalma"})
_OF_THE_SYSTEM = ("/", "/usr", "/usr/local")


def other_pythons(executable: str) -> Iterator[str]:
    """Yields the interpreter of each environment, except that of `executable` and those on which it is built."""
    own = {*Path(executable).resolve().parents, *Path(executable).parent.resolve().parents}
    for top, below, _ in os.walk("/"):
        prefix = Path(top)
        if top not in _OF_THE_SYSTEM and prefix not in own and _is_environment(prefix):
            yield f"{top}/bin/python3"
        entered = set(below) - _SKIPPED if len(prefix.parents) < _MOST_DEPTH else set()
        below[:] = sorted(name for name in entered if not os.path.ismount(prefix / name))


def _is_environment(prefix: Path) -> bool:
    return os.path.exists(prefix / "bin/python3") and any(prefix.glob("lib/python*/site-packages"))
