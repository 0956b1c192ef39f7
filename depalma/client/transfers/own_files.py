"""Packs the local files that `--input {}` gives to each task of a map: all in one tree, of which each gets its own."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from depalma.client.api_call import ApiCall
from depalma.client.jobs import outdated_inputs
from depalma.client.output.progress_bar import TransferBar
from depalma.client.transfers import blobs
from depalma.common.files import links, names, task_files, walker
from depalma.common.files.tree_packing import TreePacker, scan
from depalma.common.files.walker import Found
from depalma.errors import ArchiveError
from depalma.model.data.each_file import lacks_cell
from depalma.model.data.manifests import Manifest
from depalma.model.jobs import Columns, EachFile
from depalma.model.submission.map_template import REPLACEMENT, filled, with_positions

if TYPE_CHECKING:
    from depalma.client.submission.item_sources import Items


class PackedFiles(NamedTuple):
    """The files of all tasks, before they are sent."""

    each_file: EachFile  #: without its tree
    packer: TreePacker
    manifest: Manifest
    stamps: dict[str, str]  #: see outdated_inputs.py


def pack_own_files(entries: Sequence[str], items: Items, numbers: Iterable[int]) -> PackedFiles:
    """Hashes the files that entries such as `{}` and `{2}={2/}` name for the items with these numbers.

    Files that are unchanged since an earlier submission, or an earlier step, are not read. Errors: ArchiveError,
    OSError.
    """
    each_file = _each_file(entries, items.columns)
    sources = _sources(each_file, items, numbers)
    packer = TreePacker(Path.cwd(), "own files")
    stamps = {top.path: outdated_inputs.stamp_of(top) for top in sources.values()}
    for name, top in sources.items():
        for parent in filter(sources.__contains__, names.parents_of(name)):
            if os.path.realpath((outer := sources[parent].path) + name.removeprefix(parent)) != top.path:
                raise ArchiveError(f"{top.path} would lie within {parent}, which is {outer}; give it another name")
        packer.add(top)
        for found in scan(Path(top.path)) if top.is_directory else ():
            if found.link and links.target_of(found.name, found.link) is None:
                raise ArchiveError(f"{found.path}: the link leads to {found.link}, which is no file and not in {name}")
            packer.add(found._replace(name=f"{name}/{found.name}"))
    return PackedFiles(each_file, packer, packer.lay_out(), stamps)


def beside_own_files(shared: Sequence[Any], entries: Sequence[str], items: Items) -> list[Any]:
    """Returns the inputs of all tasks, whose short names yield to the files that `entries` give to any one task."""
    paths = [entry.split("=", 1)[-1] for entry in entries] if shared else []
    taken = {posixpath.normpath(filled(path, row, 0, items.columns.names)) for path in paths for row in items.rows}
    return [task_files.clear_of(taken, entry) for entry in shared]


def _each_file(entries: Sequence[str], columns: Columns) -> EachFile:
    """Divides the entries into the paths on this machine and those in a task. Errors: ArchiveError."""
    for entry in entries:
        found = REPLACEMENT.finditer(with_positions(entry, columns.names))
        is_cell = [one[0] not in ("{#}", "{%}") and abs(int(one["position"] or 0)) <= columns.count for one in found]
        if not (is_cell and all(is_cell)):
            raise ArchiveError(f"{entry}: no such file, and its braces stand for no value of a task")
    parts = [entry.partition("=") for entry in entries]
    return EachFile(
        paths=tuple(name or path for path, _, name in parts), local_paths=tuple(path for path, _, _ in parts)
    )


def _sources(each_file: EachFile, items: Items, numbers: Iterable[int]) -> dict[str, Found]:
    """Returns the files and directories that the items get, by the paths at which they do. Errors: ArchiveError."""
    sources: dict[str, Found] = {}
    headings, real_directory = items.columns.names, cache(os.path.realpath)
    pairs = list(zip(each_file.local_paths, each_file.paths, strict=True))
    for number in numbers:
        row, local_row = items.rows[number - 1], items.local_rows[number - 1]
        for local, inside in pairs:
            if lacks_cell(local, row, headings):
                continue
            path = filled(local, local_row, 0, headings)
            is_same = inside == local and row == local_row
            name = posixpath.normpath(path if is_same else filled(inside, row, 0, headings))
            if problem := names.path_problem(name):
                other = f"in/{local[max(local.find('{'), 0) :]}"
                raise ArchiveError(
                    f"{inside} gives {problem} in row {number} ({name}), but a task gets its file below the directory "
                    f"where it starts; write the input as {local}={other}, and use {other} in the command"
                )
            if (found := _look_at(name, path, real_directory)) is None:
                raise ArchiveError(f"{path}: no such file or directory ({local} in row {number})")
            if (first := sources.setdefault(name, found)).path != found.path:
                raise ArchiveError(f"{first.path} and {path} would both be called {name}; give them other names")
    return sources


def _look_at(name: str, path: str, real_directory: Callable[[str], str]) -> Found | None:
    """Returns the file or directory to which a path leads, with its real path; None if there is neither."""
    directory, base = os.path.split(path)
    try:
        found = walker.look_at(name, os.path.join(real_directory(directory), base))
        if found.link or base in ("", ".", ".."):
            found = walker.look_at(name, os.path.realpath(path))
    except (OSError, ValueError):
        return None
    return found if found.is_directory or stat.S_ISREG(found.status.st_mode) else None


def upload_own_files(files: PackedFiles, progress: bool | None = None) -> ApiCall[EachFile]:
    """Stores the tree, and sends only the chunks that the cluster lacks. Errors: ArchiveError, OSError, Rejected."""
    with TransferBar("sending inputs", progress) as bar:
        yield from blobs.upload_chunks(files.manifest, files.packer.read, bar)
    outdated_inputs.note_inputs(files.manifest.digest, {}, files.stamps)
    return replace(files.each_file, tree=files.manifest.payload)
