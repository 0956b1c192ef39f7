"""Reads the settings for uv in `uv.toml` or `[tool.uv]`. It needs no library that a task's Python lacks."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.request import table_at

#: The settings that say where packages come from, and which of those servers are trusted.
PLACES_OF_PACKAGES = frozenset({
    "index", "index-url", "extra-index-url", "find-links", "no-index", "index-strategy", "keyring-provider",
    "proxy-index", "torch-backend", "allow-insecure-host", "native-tls", "system-certs", "tls-ca-store",
})  # fmt: skip
#: The settings whose values may be paths, which are relative to the file.
_LOCATIONS = ("url", "index-url", "extra-index-url", "find-links", "cache-dir")


def read_settings(workspace: Path, watched: WatchedFiles) -> dict[str, Any]:
    """Returns the nearest settings in or above a directory, with absolute paths. Errors: ConfigError."""
    for directory in (workspace, *workspace.parents):
        pyproject = directory / "pyproject.toml"
        # A file without uv's table is not parsed, so that a mistake in an unrelated one stops no job.
        has_table = watched.watch(pyproject) and os.access(pyproject, os.R_OK) and b"tool.uv" in pyproject.read_bytes()
        settings = table_at(watched.toml(pyproject), "tool", "uv") if has_table else {}
        settings |= watched.toml(directory / "uv.toml")
        if settings:
            return _resolved(settings, directory)
    return {}


def machine_settings(watched: WatchedFiles) -> dict[str, Any]:
    """Returns the settings of the user and of the system, or those of UV_CONFIG_FILE. Errors: ConfigError."""
    of_user = os.environ.get("XDG_CONFIG_HOME") or os.environ.get("APPDATA") or os.path.expanduser("~/.config")
    places = [*(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(os.pathsep), "/etc"]
    of_system = [file for place in places if watched.watch(file := Path(place, "uv/uv.toml"))]
    named = os.environ.get("UV_CONFIG_FILE")
    files = [Path(named).absolute()] if named else [Path(of_user, "uv/uv.toml"), *of_system[:1]]
    return merged(*(_resolved(watched.toml(file), file.parent) for file in files))


def merged(*layers: dict[str, Any]) -> dict[str, Any]:
    """Combines settings as uv does: lists are joined, and of other values the first wins."""
    result: dict[str, Any] = {}
    for key, value in (item for layer in layers for item in layer.items()):
        earlier = result.get(key)
        if key == "index" and earlier:  # One file may not have two indexes of one name, or two default ones.
            taken = {(field, one[field]) for one in earlier for field in ("name", "default") if one.get(field)}
            value = [one for one in value if not any(one.get(field) == given for field, given in taken)]
        if isinstance(earlier, list) and isinstance(value, list):
            result[key] = earlier + value
        elif isinstance(earlier, dict) and isinstance(value, dict):
            result[key] = merged(earlier, value)
        else:
            result.setdefault(key, value)
    return result


def _resolved(settings: dict[str, Any], directory: Path) -> dict[str, Any]:
    return {key: _with_absolute_paths(key, value, directory) for key, value in settings.items()}


def _with_absolute_paths(key: str, value: Any, directory: Path) -> Any:
    """Returns a setting of uv with its relative paths resolved against the directory of its file."""
    if isinstance(value, dict) and key in ("pip", "index"):
        return _resolved(value, directory)
    if isinstance(value, list):
        return [_with_absolute_paths(key, one, directory) for one in value]
    if key in _LOCATIONS and isinstance(value, str) and "://" not in value:
        return str(directory / value)
    return value
