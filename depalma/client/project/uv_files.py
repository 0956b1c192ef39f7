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


def _with_absolute_paths(key: str, value: Any, directory: Path) -> Any:
    """Returns a setting of uv with its relative paths resolved against the directory of its file."""
    if isinstance(value, dict) and key in ("pip", "index"):
        return {name: _with_absolute_paths(name, one, directory) for name, one in value.items()}
    if isinstance(value, list):
        return [_with_absolute_paths(key, one, directory) for one in value]
    if key in _LOCATIONS and isinstance(value, str) and "://" not in value:
        return str(directory / value)
    return value
