"""Copies what was saved in a notebook job into the user's directory, without ever losing an edit that was made there.

A file here is replaced only if its content is a version that the job has had too. That needs no clock and no memory, so
it also holds on another machine and after the job's end.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path, PureWindowsPath

import msgspec

from depalma.ctl.notebook.on_host import HISTORY, WRITTEN, digest_of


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
