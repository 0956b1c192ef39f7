"""Takes from an image's settings for uv those that would keep added packages from its Python. It runs inside the image.

uv has no option that unsets a `target`, and `--no-config` would also drop the image's indexes and constraints.
"""

from __future__ import annotations

import json
import os
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

#: They install to another place or for another Python, or leave out what a package needs.
_DIVERTING = frozenset({"target", "prefix", "python-version", "python-platform", "no-deps", "exclude-dependencies"})


def settings_without_diversions() -> str | None:
    """Returns the text of a `uv.toml` that stands in for all of the image's; None if uv can read these itself."""
    merged: dict[str, Any] = {}
    for settings in _settings_by_rank():
        merged = _merged(merged, settings)
    tables = merged, merged.get("pip", {})
    if all(_DIVERTING.isdisjoint(table) for table in tables):
        return None
    for table in tables:
        for name in _DIVERTING:
            table.pop(name, None)
    return "".join(f"{_toml(name)} = {_toml(value)}\n" for name, value in merged.items())


def _settings_by_rank() -> Iterator[dict[str, Any]]:
    """Yields the contents of the files that uv reads, beginning with the one that wins."""
    if named := os.environ.get("UV_CONFIG_FILE"):
        yield _read(Path(named))
    elif os.environ.get("UV_NO_CONFIG", "").lower() not in ("1", "true", "yes", "on"):
        yield _read(Path("uv.toml")) or {"pip": _read(Path("pyproject.toml")).get("pip", {})}
        yield _read(Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "uv/uv.toml"))
        directories = [*(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":"), "/etc"]
        of_system = (Path(directory, "uv/uv.toml") for directory in directories)
        yield next(map(_read, filter(os.path.isfile, of_system)), {})


def _read(file: Path) -> dict[str, Any]:
    """Returns a file's settings, with absolute paths for its directories of wheels."""
    try:
        settings = tomllib.loads(file.read_text("utf-8"))
    except (OSError, ValueError):  # uv reports a file that is damaged.
        return {}
    if file.name == "pyproject.toml":
        settings = settings.get("tool", {}).get("uv", {})
    for table in (settings, settings.get("pip", {})):
        if links := table.get("find-links"):
            table["find-links"] = [each if "://" in each else str(file.absolute().parent / each) for each in links]
    return settings


def _merged(first: Any, second: Any) -> Any:
    """Combines two values as uv does: tables by their keys, lists one after the other, and otherwise the first wins."""
    if isinstance(first, dict) and isinstance(second, dict):
        return second | {name: _merged(value, second.get(name)) for name, value in first.items()}
    return first + second if isinstance(first, list) and isinstance(second, list) else first


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_toml(name)} = {_toml(each)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(_toml, value))}]"
    return json.dumps(value, ensure_ascii=False, default=str)
