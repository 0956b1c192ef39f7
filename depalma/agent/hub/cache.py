"""Gives each attempt a cache of the Hugging Face Hub that has the repositories of its job (docs/adr/0058).

```
.depalma/hub/models--ORG--NAME/refs/main           the pinned commit
.depalma/hub/models--ORG--NAME/snapshots/COMMIT    a link to the host's read-only copy
.depalma/hub/models--ORG--NAME/trees/COMMIT.json   the list of all files of the commit
```

If the job has only parts of a commit, its snapshot is a directory with a link for each of their files. The list tells
the library that others are missing. Releases 1.26 to 1.28 would also ask the hub about a commit without a list.

The cache is in the scratch directory, so the library can write its locks and further models, but for no other task.
"""

from __future__ import annotations

import asyncio
import hashlib
import posixpath
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.common.files import hub_listing
from depalma.common.files.hub_listing import ListedFile
from depalma.errors import ArchiveError
from depalma.model.data.hub import DEFAULT_REVISION, HubPin, Repository
from depalma.model.data.path_claims import HUB_CACHE
from depalma.model.jobs import DataVersion

_CACHE = "HF_DATASETS_CACHE"


class HubFiles(NamedTuple):
    """The verified files of a commit on this host."""

    repository: Repository
    commit: str
    directory: Path  #: the one with the files, in a stored revision

    @property
    def snapshot(self) -> Path:
        """Where the cache has all of the job's files of this commit, relative to the scratch directory."""
        return Path(HUB_CACHE, self.repository.cache_name, "snapshots", self.commit)


class HubVerifier:
    """Compares unpacked trees with the hub's hashes, once for each time that a tree is unpacked."""

    def __init__(self) -> None:
        self._tasks = SharedTasks()
        self._differences: dict[tuple[Path, int, str], str] = {}

    async def files_in(self, tree: Path, repository: Repository, pin: HubPin) -> HubFiles:
        """Verifies an unpacked tree against the hashes of the pinned commit, and returns where its files are.

        The verdict is cached until the tree is unpacked again. Errors: ArchiveError if the tree does not have exactly
        the files of the commit; OSError.
        """
        key = tree, tree.stat().st_ctime_ns, pin.listing
        if key not in self._differences:
            found = await self._tasks.run(key, lambda: asyncio.to_thread(hub_listing.difference, tree, pin.listing))
            self._differences = {old: text for old, text in self._differences.items() if old[0].exists()}
            self._differences[key] = found
        if difference := self._differences[key]:
            raise ArchiveError(
                f"the cluster's copy is not what the hub has: {difference}. Ask an administrator to run "
                f"`depalmactl data rm {repository.data_set_name(pin)}`, and submit the job anew"
            )
        return HubFiles(repository, pin.commit, tree / hub_listing.FILES)


def write_cache(commits: Sequence[HubFiles], scratch: Path) -> None:
    """Builds the hub cache of an attempt in its scratch directory, with links to the commits. Errors: OSError."""
    refs: dict[Path, str] = {}
    snapshots: dict[Path, list[Path]] = {}  # Two addresses may be the same commit, or parts of it.
    for files in commits:
        repository, commit, directory = files
        top = scratch / HUB_CACHE / repository.cache_name
        snapshots.setdefault(scratch / files.snapshot, []).append(directory)
        refs[top / "refs" / repository.revision] = commit
        refs.setdefault(top / "refs" / DEFAULT_REVISION, commit)  # for programs that name no revision
    for path, commit in refs.items():
        _with_parents(path).write_text(commit)
    for snapshot, directories in snapshots.items():
        _write_snapshot(snapshot, directories)


def _write_snapshot(snapshot: Path, directories: Sequence[Path]) -> None:
    """Links a commit into the hub cache, whole or file by file, and writes the list of all its files."""
    listings = {directory: hub_listing.read(directory.parent) for directory in directories}
    if whole := next((directory for directory, listing in listings.items() if not listing.left_out), None):
        _with_parents(snapshot).symlink_to(whole)
    else:
        targets = {file.name: directory for directory, listing in listings.items() for file in listing.files}
        for name, directory in targets.items():
            _with_parents(snapshot / name).symlink_to(directory / name)
    listing = listings[directories[0]]
    entries = {file.name: _tree_entry(file) for file in (*listing.files, *listing.left_out)}
    tree = snapshot.parents[1] / "trees" / f"{snapshot.name}.json"
    _with_parents(tree).write_bytes(msgspec.json.encode({"format_version": 1, "files": entries}))


def _tree_entry(file: ListedFile) -> dict[str, object]:
    """Returns a file's entry in `trees/COMMIT.json`. For an LFS file, the blob id is Git's hash of its pointer."""
    if not file.is_in_lfs:
        return {"size": file.size_bytes, "blob_id": file.hash}
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{file.hash}\nsize {file.size_bytes}\n".encode()
    blob_id = hashlib.sha1(b"blob %d\0%b" % (len(pointer), pointer)).hexdigest()
    return {"size": file.size_bytes, "blob_id": blob_id, "lfs_sha256": file.hash, "lfs_size": file.size_bytes}


def _with_parents(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


# ------------------------------------------------------------
# Keeps the library `datasets` from giving a task the rows of another revision.
#
# A task finds a data set of the hub as a local directory. If its README has `configs`, the library finds the tables
# that it has prepared earlier by that metadata and the directory's last name alone. The files play no part.


def datasets_variables(repositories: Sequence[DataVersion], given: Mapping[str, str]) -> dict[str, str]:
    """Returns HF_DATASETS_CACHE for these data sets: a directory of their own in the cache that `given` names.

    It outlasts the attempt, because preparing a large data set takes long.
    """
    data_sets = [(data.repository.id, data.path, data.hub) for data in repositories if _is_data_set(data)]
    if not data_sets:
        return {}
    home = given.get("HF_HOME") or posixpath.join(given.get("XDG_CACHE_HOME") or "~/.cache", "huggingface")
    usual = given.get(_CACHE) or posixpath.join(home, "datasets")
    return {_CACHE: posixpath.join(usual, f"depalma-{hashlib.sha256(msgspec.json.encode(data_sets)).hexdigest()[:16]}")}


def confusion_problem(repositories: Sequence[DataVersion], paths: Mapping[DataVersion, str]) -> str:
    """Returns why `load_dataset` may take one data set of a job for another; empty if it cannot."""
    by_default = [data for data in paths if _is_data_set(data) and not data.path]
    for data in repositories:
        for other in by_default if _is_data_set(data) and not data.path else ():
            if other.repository.id == data.repository.id and _commit(other) != _commit(data):
                return (
                    f"`load_dataset({data.repository.id!r})` reads {other.name}, whatever revision it is given. "
                    f"To read {data.name}, give it a directory with =PATH, and load that"
                )
    by_name: dict[str, DataVersion] = {}
    for data, path in paths.items():
        name = posixpath.basename(path)
        if _is_data_set(data) and (other := by_name.setdefault(name, data)).hub != data.hub:
            return (
                f"{other.name} and {data.name} are both in directories named {name!r}, so `load_dataset` may take one "
                "for the other. Give one of them another name with =PATH"
            )
    return ""


def _commit(data: DataVersion) -> str:
    return data.hub.commit if data.hub is not None else ""


def _is_data_set(data: DataVersion) -> bool:
    return data.hub is not None and data.repository.kind == "dataset"
