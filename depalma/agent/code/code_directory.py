"""The files of the code log on this host: archives, and the trees made of them.

```
code/boot             the boot in which this directory was filled
code/entries          the entries of the log, msgpack, in order
code/store/DIGEST/    an unpacked archive
code/store/DIGEST.files   size, times and inode of its files when they were unpacked
code/trees/N/         the tree at index N: links into the store
code/runs/N.log       what command N printed
code/envs/NAME/       an environment (environments.py); the installer keeps its packages beside them
```
There is no fsync: after a restart of the machine the directory is removed and filled again.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path

import msgspec

from depalma.agent.directory.agent_directory import remove_recursively
from depalma.agent.monitor.clock import boot_id
from depalma.common.files.archive import MODULE_MEMBER, unpack
from depalma.model.software.code_tree import CodeEntry, code_tree_at, tree_digest, tree_digests

#: Path below the archive's directory, size, times of the last change of content and of anything, inode.
_File = tuple[str, int, int, int, int]
_files = msgspec.msgpack.Decoder(list[_File])


class CodeDirectory:
    """Entries, store and trees of this host. `index` is the newest complete tree."""

    def __init__(self, root: Path) -> None:
        self.root = root / "code"
        self._store = self.root / "store"
        self._trees = self.root / "trees"
        self.runs = self.root / "runs"
        boot = boot_id()
        marker = self.root / "boot"
        if not marker.exists() or marker.read_text() != boot:
            shutil.rmtree(self.root, ignore_errors=True)
            self.root.mkdir(mode=0o700, parents=True)
            marker.write_text(boot)
        for directory in (self._store, self._trees, self._trees / "0", self.runs):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for left in (*self._store.glob(".*"), *self._trees.glob(".*")):
            shutil.rmtree(left, ignore_errors=True)  # of an agent that was killed
        self.entries: list[CodeEntry] = self._load()
        self.index = self.entries[-1].index if self.entries else 0

    def _load(self) -> list[CodeEntry]:
        """Reads this host's copy of the code log; an empty list if the file is missing, damaged or has a gap."""
        try:
            entries = msgspec.msgpack.decode((self.root / "entries").read_bytes(), type=list[CodeEntry])
        except (FileNotFoundError, msgspec.DecodeError):
            return []
        return entries if [entry.index for entry in entries] == list(range(1, len(entries) + 1)) else []

    def append(self, entries: list[CodeEntry]) -> None:
        """Appends entries whose tree is complete. Errors: OSError, and then nothing has changed."""
        longer = self.entries + entries
        building = self.root / "entries.new"
        building.write_bytes(msgspec.msgpack.encode(longer))
        building.rename(self.root / "entries")
        self.entries, self.index = longer, longer[-1].index

    def reset(self) -> None:
        """Forgets all entries and removes their trees, so that the log is at index 0. Blocks."""
        self.entries, self.index = [], 0
        (self.root / "entries").unlink(missing_ok=True)
        shutil.rmtree(self._trees, ignore_errors=True)
        (self._trees / "0").mkdir(mode=0o700, parents=True)

    def digest(self, index: int) -> str:
        """Returns the digest of the tree at `index`."""
        return tree_digest(code_tree_at(self.entries, index))

    def digests(self, first: int, last: int) -> dict[int, str]:
        """Returns the digests of the trees at these indices (blocks for a long log)."""
        return tree_digests(self.entries, first, last)

    # ------------------------------------------------------------ archives

    def add(self, archive: Path, digest: str) -> None:
        """Unpacks an archive, and replaces an older copy (blocks). Errors: ArchiveError."""
        fresh = Path(tempfile.mkdtemp(prefix=".fresh-", dir=self._store))
        try:
            unpack(archive, fresh / "new")
            target, listing = self._store / digest, self._store / f"{digest}.files"
            listing.unlink(missing_ok=True)
            # The files are listed before tasks can see them, so that even an immediate change is noticed.
            files = msgspec.msgpack.encode(_look(fresh / "new"))
            if target.exists():
                target.rename(fresh / "old")
            (fresh / "new").rename(target)
            (fresh / "files").write_bytes(files)
            (fresh / "files").rename(listing)
        finally:
            remove_recursively(fresh)

    def is_sound(self, digest: str) -> bool:
        """Returns whether an archive is unpacked here and its files are unchanged (blocks).

        The files are not read: a write changes their times. Files that Python has compiled do not count.
        """
        try:
            was = _files.decode((self._store / f"{digest}.files").read_bytes())
            return _look(self._store / digest) == was
        except (
            FileNotFoundError,
            msgspec.DecodeError,
            RecursionError,
        ):  # RecursionError: a program made very deep directories
            return False

    # ------------------------------------------------------------ trees

    def build(self, index: int, tree: dict[str, CodeEntry]) -> None:
        """Builds the tree at `index` out of the store, and puts it in place in one step (blocks). Errors: OSError."""
        target = self._trees / str(index)
        if self.is_built(index, tree):
            return
        building = Path(tempfile.mkdtemp(prefix=".building-", dir=self._trees))
        try:
            new = building / "new"
            new.mkdir(mode=0o755)
            for path, source in self._links(tree).items():
                (new / path).parent.mkdir(parents=True, exist_ok=True)
                os.symlink(os.path.relpath(source, (target / path).parent), new / path)
            if target.exists():
                target.rename(building / "old")
            new.rename(target)
        finally:
            shutil.rmtree(building, ignore_errors=True)

    def built(self) -> set[int]:
        """Returns the indices of the trees that are here, without the empty one."""
        return {int(path.name) for path in self._trees.glob("[1-9]*") if path.name.isdecimal()}

    def remove(self, indices: set[int]) -> None:
        """Removes trees, and the archives that no other tree has (blocks)."""
        for index in indices:
            remove_recursively(self._trees / str(index))
        needed = {entry.digest for index in self.built() for entry in code_tree_at(self.entries, index).values()}
        for listing in list(self._store.glob("*.files")):
            if listing.stem not in needed:
                listing.unlink()
                remove_recursively(listing.with_suffix(""))

    def is_built(self, index: int, tree: dict[str, CodeEntry]) -> bool:
        """Returns whether the tree at `index` is there, with exactly the links that it should have (blocks)."""
        target = self._trees / str(index)
        if not target.is_dir():
            return False
        wanted = {path: os.path.relpath(source, (target / path).parent) for path, source in self._links(tree).items()}
        found: dict[str, str] = {}
        for directory, directories, files in os.walk(target):
            directories[:] = [name for name in directories if name != "__pycache__"]
            for name in (*directories, *files):
                path = Path(directory) / name
                if path.is_symlink() or not path.is_dir():
                    found[path.relative_to(target).as_posix()] = os.readlink(path) if path.is_symlink() else ""
        return found == wanted

    def _links(self, tree: dict[str, CodeEntry]) -> dict[str, Path]:
        """Returns the target of each link of a tree: one for each name, and for a wheel one for each member.

        Wheels may share a namespace package, which is a directory of links then. Of equal files the latest entry wins.
        """
        links: dict[str, Path] = {}
        for name, entry in sorted(tree.items(), key=lambda item: item[1].index):
            source = self._store / entry.digest
            if entry.kind == "wheel":
                for child in sorted(source.iterdir()):
                    _place(links, child.name, child)
            else:
                _place(links, name, source / MODULE_MEMBER if entry.kind == "module" else source)
        return links


def _place(links: dict[str, Path], path: str, source: Path) -> None:
    """Adds a link; two directories of the same name become a directory of links to their members."""
    other = links.get(path)
    below = [known for known in links if known.startswith(path + "/")]
    if source.is_dir() and (below or (other is not None and other.is_dir())):
        if other is not None:
            del links[path]
            for child in sorted(other.iterdir()):
                links[f"{path}/{child.name}"] = child
        for child in sorted(source.iterdir()):
            _place(links, f"{path}/{child.name}", child)
        return
    for known in below:
        del links[known]
    links[path] = source


def _look(directory: Path) -> list[_File]:
    """Returns size, times and inode of the files of a directory, without those that Python has compiled."""
    found: list[_File] = []
    for here, directories, files in os.walk(directory):
        directories[:] = sorted(name for name in directories if name != "__pycache__")
        for name in sorted(files):
            path = os.path.join(here, name)
            status = os.lstat(path)
            found.append(
                (
                    os.path.relpath(path, directory),
                    status.st_size,
                    status.st_mtime_ns,
                    status.st_ctime_ns,
                    status.st_ino,
                )
            )
    return found
