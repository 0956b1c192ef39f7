"""Copies what was saved in a notebook job into the user's directory, without ever losing an edit that was made there.

A file here is replaced only if its content is a version that the job has had too. That needs no clock and no memory, so
it also holds on another machine and after the job's end.

The next notebook of a directory gets the files that earlier ones have copied there. The project's snapshot is not
enough for that. What cells write is often listed in .gitignore, and a notebook in the home directory has no snapshot.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path, PureWindowsPath

import msgspec

from depalma.ctl.notebook.on_host import HISTORY, MAX_WRITTEN_BYTES, WRITTEN, digest_of


class _Written(msgspec.Struct):
    left_out: dict[str, str]


class WriteBack:
    """Brings the checkpoints of one job into `root`."""

    def __init__(self, root: Path, job: int) -> None:
        self.root = root.resolve()
        self._job = job
        self.handled: dict[str, str] = {}  #: the digest of each file as of the last checkpoint
        self.copied: set[str] = set()  #: the files that have got the job's version
        self.left_out: dict[str, str] = {}  #: why the checkpoint lacks some files that cells have written

    def apply(self, checkpoint: Path) -> Iterator[str]:
        """Copies the changed files of a downloaded checkpoint into `root`, and yields warnings.

        Errors: OSError, ValueError, msgspec.DecodeError, for an invalid checkpoint.
        """
        history = msgspec.json.decode((checkpoint / HISTORY).read_bytes(), type=dict[str, list[str]])
        if (checkpoint / WRITTEN).exists():  # Unlike msgspec, `json` can hold names that are not UTF-8.
            self.left_out = msgspec.convert(json.loads((checkpoint / WRITTEN).read_bytes()), _Written).left_out
        # Deletions come first: where case is ignored, `A.ipynb` may have been renamed to the very same `a.ipynb`.
        for name, versions in sorted(history.items(), key=lambda entry: entry[1][-1:] != [""]):
            if not versions or not self._is_safe(name):
                yield f"{name!r} is not copied here, because it is hidden or outside of {self.root}"
                continue
            try:
                digest = versions[-1]
                if self.handled.get(name) != digest:
                    yield from self._update(checkpoint / name, self.root / name, versions)
                    self.handled[name] = digest
            except OSError as error:
                yield f"{name} is not copied here: {error.strerror}"

    def _is_safe(self, name: str) -> bool:
        """Returns whether a name is of a file below `root` that is not hidden.

        Any code in the job can write its checkpoint, and must not reach `.git/hooks` or `~/.ssh` that way.
        """
        path = PureWindowsPath(name)  # It knows the separators of all systems.
        if "\0" in name or path.anchor or not path.parts or any(part.startswith(".") for part in path.parts):
            return False
        return (self.root / name).resolve().is_relative_to(self.root)

    def _update(self, saved: Path, target: Path, versions: list[str]) -> Iterator[str]:
        """Brings one local file to the job's last version, and yields a warning if it has local edits.

        `versions` are the digests that the file has had in the job; an empty one means absent. A local file with any
        other content is kept, and the job's version is written beside it.
        """

        def holds_nothing_else(path: Path) -> bool:
            """Returns whether replacing a local file loses no edit: it is absent, or a version that the job has had."""
            return not path.exists() or (path.is_file() and digest_of(path) in versions)

        beside = target.with_stem(f"{target.stem}.job{self._job}")
        if not versions[-1]:
            # Only what the job has made is deleted, such as an Untitled.ipynb that was renamed.
            if not versions[0] and holds_nothing_else(target):
                target.unlink(missing_ok=True)
        elif holds_nothing_else(target):
            _copy(saved, target)
            self.copied.add(target.relative_to(self.root).as_posix())
        elif holds_nothing_else(beside):
            _copy(saved, beside)
            yield f"{target} was changed here too, so the job's version is in {beside.name}"
        else:
            yield f"{target} and {beside.name} were changed here; see: depalmactl result {self._job} --checkpoint"


def _copy(source: Path, target: Path) -> None:
    """Replaces `target` atomically by a copy of `source`, and keeps its mode."""
    if digest_of(source) == digest_of(target):
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    new = target.with_name(f".{target.name}.new")
    try:
        shutil.copyfile(source, new)
        if target.exists():
            shutil.copymode(target, new)
        new.replace(target)
    finally:
        new.unlink(missing_ok=True)


def remember_files(root: Path, names: Iterable[str]) -> None:
    """Notes files that a notebook has copied into `root`. Errors: OSError."""
    known, record = sorted({*_names(root), *names}), _record_of(root)
    record.parent.mkdir(parents=True, exist_ok=True)
    new = record.with_suffix(f".{os.getpid()}")
    new.write_text(json.dumps(known))
    new.replace(record)


def gather_remembered_files(root: Path, target: Path) -> list[str]:
    """Copies the files that notebooks have written into `root` to `target`, the newest first, up to a size limit.

    Returns the names of those that did not fit. Errors: OSError.
    """
    room_bytes, left_out = MAX_WRITTEN_BYTES, []
    for name in sorted(_names(root), key=lambda name: -(root / name).stat().st_mtime):
        size_bytes = (root / name).stat().st_size
        if size_bytes > room_bytes:
            left_out.append(name)
            continue
        room_bytes -= size_bytes
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(root / name, target / name)
    return left_out


def _names(root: Path) -> list[str]:
    """Returns the files that `remember_files` has noted for a directory, as far as they still exist."""
    try:
        names = json.loads(_record_of(root).read_bytes())
    except OSError, ValueError:
        return []
    return [name for name in names if (root / name).is_file()]


def _record_of(root: Path) -> Path:
    """Returns the file in the user's cache that lists what notebooks have copied into a directory."""
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(cache, "depalma", "notebooks", hashlib.sha256(os.fsencode(root.resolve())).hexdigest()[:32])
