"""Makes and compares directories."""

from __future__ import annotations

import os
from pathlib import Path

from depalma.common.files import task_files, walker


def write_files(root: Path, files: dict[str, bytes]) -> Path:
    """Writes files below a directory, and returns the directory."""
    root.mkdir(exist_ok=True)
    for name, data in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)
    return root


def paths_below(root: Path) -> list[Path]:
    """Lists a tree that is in use, in which directories may be removed meanwhile."""
    return [Path(top, name) for top, directories, files in os.walk(root) for name in directories + files]


def contents_of(root: Path) -> dict[str, object]:
    """Returns by name: the text of a link, None for a directory, or a file's bytes and whether it is executable."""
    found: dict[str, object] = {}
    for directory, directories, files in os.walk(root):
        for path in (Path(directory, name) for name in directories + files):
            name = str(path.relative_to(root))
            if path.is_symlink():
                found[name] = os.readlink(path)
            else:
                found[name] = None if path.is_dir() else (path.read_bytes(), bool(path.stat().st_mode & 0o100))
    return found


def output_members(directory: Path, globs: list[str]) -> list[task_files.Member]:
    """Returns what `--output` would select in a directory."""
    outputs = task_files.Outputs(str(directory), walker.walk(str(directory)), str(directory))
    outputs.add_matching(globs)
    outputs.check_named(globs)
    return sorted(outputs.members.items())
