"""Names an image's settings for uv that can keep added packages from its Python. It runs inside the image.

uv has no option that unsets a `target`, and `--no-config` would also drop the image's indexes and constraints.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Iterator
from pathlib import Path

#: They install to another place or for another Python, or leave out what a package needs.
_DIVERTING = frozenset({"target", "prefix", "python-version", "python-platform", "no-deps", "exclude-dependencies"})


def diverting_settings() -> Iterator[str]:
    """Yields a clause for each file with such settings, whether or not another file overrules them."""
    for file in _files():
        try:
            settings = tomllib.loads(file.read_text("utf-8"))
        except (OSError, ValueError):  # uv reports a file that is damaged.
            continue
        if file.name == "pyproject.toml":
            settings = settings.get("tool", {}).get("uv", {})
        if names := sorted(_DIVERTING & {*settings, *settings.get("pip", {})}):
            yield f"the image's {file.absolute()} sets {', '.join(names)}, so the job may not get what it needs"


def _files() -> list[Path]:
    """Returns the places where uv looks for its settings."""
    if named := os.environ.get("UV_CONFIG_FILE"):
        return [Path(named)]
    of_user = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    of_system = (os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")
    directories = of_user, *of_system, "/etc"
    return [Path("uv.toml"), Path("pyproject.toml"), *(Path(directory, "uv/uv.toml") for directory in directories)]
