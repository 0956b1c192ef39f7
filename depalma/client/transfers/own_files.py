"""Packs the local files that `--input {}` gives to each task of a map: all in one tree, of which each gets its own."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from depalma.client.api_call import ApiCall
from depalma.client.jobs import outdated_inputs
from depalma.client.output.progress_bar import TransferBar
from depalma.client.transfers.trees import upload_packed
from depalma.common.files import links, names, walker
from depalma.common.files.tree_packing import TreePacker, scan
from depalma.errors import ArchiveError
from depalma.model import Payload
from depalma.model.submission.map_rows import Row
from depalma.model.submission.map_template import REPLACEMENT, filled


class PackedFiles(NamedTuple):
    """The files of all tasks, before they are sent."""

    packer: TreePacker
    stamps: dict[str, str]  #: see outdated_inputs.py


def task_paths(entries: Sequence[str], columns: int) -> tuple[str, ...]:
    """Returns the `EachFile.paths` for entries such as `{}` and `{2}={2/}`. Errors: ArchiveError."""
    for entry in entries:
        found = list(REPLACEMENT.finditer(entry))
        if not found or any(one[0] in ("{#}", "{%}") or abs(int(one["position"] or 0)) > columns for one in found):
            raise ArchiveError(f"{entry}: no such file, and its braces stand for no value of a task")
    return tuple(_path_and_name(entry)[1] for entry in entries)


def _path_and_name(entry: str) -> tuple[str, str]:
    path, _, name = entry.partition("=")
    return path, name or path


def pack_own_files(entries: Sequence[str], rows: Iterable[Row]) -> PackedFiles:
    """Hashes the files that the entries name for these tasks, unless they are unchanged since the last time.

    Errors: ArchiveError, OSError.
    """
    sources: dict[str, str] = {}
    for row in rows:
        for entry in entries:
            path, name = (filled(text, row, 0) for text in _path_and_name(entry))
            name = posixpath.normpath(name)
            if names.path_problem(name):
                advice = "go to a directory above the files, or write --input {}={/} and use {/} in the command"
                raise ArchiveError(f"{name}: a task gets its file below the directory where it starts; {advice}")
            if not (os.path.isfile(path) or os.path.isdir(path)):
                raise ArchiveError(f"{path}: no such file or directory")
            if sources.setdefault(name, os.path.realpath(path)) != os.path.realpath(path):
                raise ArchiveError(f"{sources[name]} and {path} would both be called {name}; give them other names")
    packer, stamps = TreePacker(Path.cwd(), "own files"), outdated_inputs.stamps_of(list(sources.values()))
    for name, path in sources.items():
        for parent in sources.keys() & names.parents_of(name):
            if os.path.realpath(sources[parent] + name.removeprefix(parent)) != path:
                raise ArchiveError(
                    f"{path} would lie within {parent}, which is {sources[parent]}; give it another name"
                )
        packer.add(walker.look_at(name, path))
        for found in scan(Path(path)) if os.path.isdir(path) else ():
            if found.link and links.target_of(found.name, found.link) is None:
                raise ArchiveError(f"{found.path}: the link leads to {found.link}, which is no file and not in {name}")
            packer.add(found._replace(name=f"{name}/{found.name}"))
    return PackedFiles(packer, stamps)


def upload_own_files(files: PackedFiles, progress: bool | None = None) -> ApiCall[Payload]:
    """Stores the tree, and sends only the chunks that the cluster lacks. Errors: ArchiveError, OSError, Rejected."""
    with TransferBar("sending inputs", progress) as bar:
        tree, _ = yield from upload_packed(files.packer, "", bar)
    outdated_inputs.note_inputs(tree.digest, {}, files.stamps)
    return tree
