"""Holds the input files of attempts before they start, and their scratch folders after they have ended.

```
staged/JOB.TASK.ATTEMPT         its inputs, unpacked; becomes its scratch folder
staged/JOB.TASK.ATTEMPT.done    its scratch folder after it has ended, if it has output files
```
"""

from __future__ import annotations

import os
from collections.abc import Container
from pathlib import Path

from depalma import task_files
from depalma.agent.files.agent_folder import remove_tree
from depalma.model import AttemptRef, Payload


class StagingFolder:
    """The folder `staged`. All methods block, and are to be called in a thread."""

    def __init__(self, root: Path, limit_bytes: int) -> None:
        self._root = root / "staged"
        self._trash = root / "trash"
        self._out = root / "blobs" / "out"
        self._limit_bytes = limit_bytes
        remove_tree(self._root)
        self._root.mkdir(mode=0o700, parents=True)

    def place(self, archive: Path, ref: AttemptRef) -> None:
        """Unpacks the inputs of an attempt. Errors: ArchiveError, OSError."""
        target = self._root / name_of(ref)
        remove_tree(target)
        task_files.unpack(archive, target)
        target.chmod(0o700)

    def collect(self, ref: AttemptRef, globs: tuple[str, ...]) -> Payload | None:
        """Packs the outputs of an attempt, to be uploaded; None if nothing matches. Errors: ArchiveError, OSError."""
        folder = self._root / f"{name_of(ref)}.done"
        folder.mkdir(mode=0o700, exist_ok=True)  # if it wrote nothing; missing outputs are reported below
        part = self._out / f"{name_of(ref)}.part"
        try:
            members = task_files.output_members(folder, globs)
            if not members:
                return None
            with open(part, "wb") as file:
                digest, size_bytes = task_files.pack(members, file, self._limit_bytes, os.path.realpath(folder))
            os.rename(part, self._out / digest)
            return Payload(digest=digest, size_bytes=size_bytes)
        finally:
            part.unlink(missing_ok=True)
            remove_tree(folder)

    def sweep(self, live: Container[AttemptRef]) -> None:
        """Removes the files of attempts that are not here any more.

        Other names are of inputs that another thread is unpacking: they get their name when they are complete.
        """
        for folder in list(self._root.iterdir()):
            words = folder.name.removesuffix(".done").split(".")
            if len(words) != 3 or not all(word.isdecimal() for word in words):
                continue
            if (int(words[0]), int(words[1]), int(words[2])) not in live:
                remove_tree(folder)


def name_of(ref: AttemptRef) -> str:
    """Returns `42.7.1`."""
    return ".".join(map(str, ref))
