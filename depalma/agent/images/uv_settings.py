"""Names an image's settings for uv that can keep added packages from its Python. It runs inside the image.

uv has no option that unsets a `target`, and `--no-config` would also drop the image's indexes and constraints.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

DEFAULT_INDEX = "UV_DEFAULT_INDEX"
OTHER_PACKAGE = "so a package may be another one of the same name"
#: They install to another place or for another Python, or leave out what a package needs.
_DIVERTING = frozenset({"target", "prefix", "python-version", "python-platform", "no-deps", "exclude-dependencies"})


def diverting_settings() -> Iterator[str]:
    """Yields a clause for each file with such settings, whether or not another file overrules them."""
    for file, settings in _settings():
        if names := sorted(_DIVERTING & {*settings, *settings.get("pip", {})}):
            yield f"the image's {file.absolute()} sets {', '.join(names)}, so the job may not get what it needs"


def replaced_index() -> Iterator[str]:
    """Yields a clause for each place whose index gives way to `DEFAULT_INDEX`. It quotes no address."""
    if not (used := os.environ.get(DEFAULT_INDEX, "").rstrip("/")):
        return
    named = {"UV_INDEX_URL": [os.environ.get("UV_INDEX_URL")]}
    for file, settings in _settings():
        defaults = [one.get("url") for one in settings.get("index", ()) if isinstance(one, dict) and one.get("default")]
        named[str(file.absolute())] = [settings.get("index-url"), settings.get("pip", {}).get("index-url"), *defaults]
    for place, addresses in named.items():
        if any(address.rstrip("/") != used for address in filter(None, addresses)):
            yield f"{DEFAULT_INDEX} replaces the index of the image's {place}, {OTHER_PACKAGE}"


def _settings() -> Iterator[tuple[Path, dict[str, Any]]]:
    """Yields uv's files, each with its settings."""
    for file in _files():
        try:
            settings = tomllib.loads(file.read_text("utf-8"))
        except (OSError, ValueError):  # uv reports a file that is damaged.
            continue
        yield file, settings.get("tool", {}).get("uv", {}) if file.name == "pyproject.toml" else settings


def _files() -> list[Path]:
    """Returns the places where uv looks for its settings."""
    if named := os.environ.get("UV_CONFIG_FILE"):
        return [Path(named)]
    of_user = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    of_system = (os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")
    directories = of_user, *of_system, "/etc"
    return [Path("uv.toml"), Path("pyproject.toml"), *(Path(directory, "uv/uv.toml") for directory in directories)]
