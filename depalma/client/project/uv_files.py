"""Reads the settings for uv in `uv.toml` or `[tool.uv]`. It needs no library that a task's Python lacks."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.request import table_at

#: The settings whose values may be paths, which are relative to the file.
_LOCATIONS = ("url", "index-url", "extra-index-url", "find-links", "cache-dir")


def read_settings(workspace: Path, watched: WatchedFiles) -> dict[str, Any]:
    """Returns the nearest settings in or above a directory, with absolute paths. Errors: ConfigError."""
    for directory in (workspace, *workspace.parents):
        pyproject = directory / "pyproject.toml"
        # A file without uv's table is not parsed, so that a mistake in an unrelated one stops no job.
        has_table = os.access(pyproject, os.R_OK) and b"tool.uv" in pyproject.read_bytes()
        settings = table_at(watched.toml(pyproject), "tool", "uv") if has_table else {}
        settings |= watched.toml(directory / "uv.toml")
        if settings:
            return {key: _with_absolute_paths(key, value, directory) for key, value in settings.items()}
    return {}


def files_of_this_machine() -> list[Path]:
    """Returns the files with the settings of the user and of the system."""
    if named := os.environ.get("UV_CONFIG_FILE"):
        return [Path(named)]
    of_user = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return [Path(directory, "uv/uv.toml") for directory in (of_user, "/etc")]


def indexes_of(settings: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the tables `[[index]]`."""
    indexes = settings.get("index")
    return [one for one in indexes if isinstance(one, dict)] if isinstance(indexes, list) else []


def has_default_index(of_project: dict[str, Any], watched: WatchedFiles) -> bool:
    """Returns whether uv is given an index in place of PyPI, which also overrules that of a requirements file."""
    if os.environ.get("UV_DEFAULT_INDEX") or os.environ.get("UV_INDEX_URL"):
        return True
    for settings in (of_project, *map(watched.toml, files_of_this_machine())):
        is_named = "index-url" in settings or "index-url" in table_at(settings, "pip")
        if is_named or any(index.get("default") for index in indexes_of(settings)):
            return True
    return False


def _with_absolute_paths(key: str, value: Any, directory: Path) -> Any:
    """Returns a setting of uv with its relative paths resolved against the directory of its file."""
    if isinstance(value, dict) and key in ("pip", "index"):
        return {name: _with_absolute_paths(name, one, directory) for name, one in value.items()}
    if isinstance(value, list):
        return [_with_absolute_paths(key, one, directory) for one in value]
    if key in _LOCATIONS and isinstance(value, str) and "://" not in value:
        return str(directory / value)
    return value
