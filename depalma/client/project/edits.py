"""Finds out which files of a project have changed since the snapshot of a job was taken."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Iterable
from pathlib import Path

from depalma.client.api_call import ApiCall
from depalma.client.project.project_snapshot import ProjectSnapshot
from depalma.client.transfers.trees import open_index
from depalma.common.files.tree_packing import TreePacker
from depalma.common.files.trees import Entry, Kind
from depalma.model.software.projects import OWN_PACKAGES


def local_root(name: str) -> Path | None:
    """Returns the directory of that name in, at or above the current one. A job does not record the whole path."""
    here = Path.cwd()
    return next((path for path in (here, *here.parents, here / name) if path.name == name and path.is_dir()), None)


def changed_files(root: Path, digest: str, *, is_partial: bool = False) -> ApiCall[list[str]]:
    """Returns the edited and deleted files, and then the new ones. Errors: DepalmaError, OSError.

    Of a snapshot that `is_partial`, only its own files count. Only the snapshot's index is downloaded, and the cache of
    hashes spares unchanged files.
    """
    packer = TreePacker(root, "snapshot")
    for found in ProjectSnapshot(root).files:
        packer.add(found)
    tree = yield from open_index(digest)
    then, now = _contents(member.entry for member in tree.members()), _contents(packer.entries())
    return [name for name in then if then[name] != now.get(name)] + (
        [] if is_partial else sorted(now.keys() - then.keys())
    )


def script_directory(root: Path, start: str, command_line: str) -> str:
    """Returns the way from a project's directory `start` to the script whose name begins a command line.

    It is empty if the script is right there, and `...` if the project has no such file or several. Errors: OSError.
    """
    paths = (posixpath.split(found.name) for found in ProjectSnapshot(root).files)
    line = f"{command_line} "
    directories = [directory for directory, name in paths if line.startswith((f"{name} ", f"{shlex.quote(name)} "))]
    if len(directories) != 1:
        return "..."
    return "" if directories[0] == start else posixpath.relpath(f"/{directories[0]}", f"/{start}")


def _contents(entries: Iterable[Entry]) -> dict[str, object]:
    """Returns for each of the user's own files in a project snapshot a value that changes with its content."""
    files = (one for one in entries if one.kind != Kind.DIRECTORY and not one.name.startswith(f"{OWN_PACKAGES}/"))
    return {entry.name: (entry.kind, entry.fingerprint, entry.link_text) for entry in files}
