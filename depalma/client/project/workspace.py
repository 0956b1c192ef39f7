"""The members of a workspace of uv, found without running uv."""

from __future__ import annotations

import glob
import os
from pathlib import Path
from typing import Any

from depalma.client.project.request import ProjectError, parse_toml, table_at


def pyproject_of(directory: Path) -> dict[str, Any]:
    """Returns a directory's `pyproject.toml`; empty if it cannot be read, which uv reports where it matters."""
    try:
        return parse_toml((directory / "pyproject.toml").read_text("utf-8-sig"), directory)
    except (OSError, ValueError, ProjectError):
        return {}


def members_of(workspace: Path) -> list[Path]:
    """Returns the directories of the members; none if the directory is not the top of a workspace."""
    settings = table_at(pyproject_of(workspace), "tool", "uv", "workspace")

    def matching(key: str) -> set[Path]:
        patterns = [f"{pattern}/pyproject.toml" for pattern in settings.get(key, ())]
        files = [file for pattern in patterns for file in glob.glob(pattern, root_dir=workspace, recursive=True)]
        return {Path(os.path.normpath(workspace / file)).parent for file in files}

    return sorted(matching("members") - matching("exclude"))


def workspace_around(directory: Path) -> Path:
    """Returns the top of the workspace that a directory is a member of, or else the directory."""
    return next((parent for parent in directory.parents if directory in members_of(parent)), directory)


def members_with(module: str) -> list[str]:
    """Returns the members of the workspace around the current directory that have a module, as `--with` takes them."""
    try:
        here = Path.cwd()
    except OSError:  # The directory was removed.
        return []
    members = next(filter(None, map(members_of, (here, *here.parents))), [])
    stem = module.replace(".", "/")
    places = [f"{source}/{stem}{suffix}" for source in (".", "src", "python") for suffix in ("", ".py")]
    found = [one for one in members if one != here and any(os.path.exists(one / place) for place in places)]
    paths = [Path(os.path.relpath(member)).as_posix() for member in found]
    return [path if path.startswith("..") else f"./{path}" for path in paths]
