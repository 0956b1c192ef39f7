"""Remembers the directories that the agents of a cluster have had on this machine, whatever their names were.

Machines may share the home directory, and so the records, and even an agent's directory. Each record therefore names
its machine, and each directory the machine that has used it last.
"""

from __future__ import annotations

import contextlib
import hashlib
from pathlib import Path

import msgspec

from depalma.common.service import machine_marks
from depalma.common.service.directory import write

_LAST_USE = "last-use.json"


class _Use(msgspec.Struct):
    directory: str
    cluster: str
    machine: machine_marks.Marks


def note(cluster_directory: Path, directory: Path) -> None:
    """Records that an agent of this machine uses the directory. Write errors are ignored."""
    record = msgspec.json.encode(_Use(str(directory), cluster_directory.name, machine_marks.own()))
    with contextlib.suppress(OSError):
        write(cluster_directory / f"used-{hashlib.sha256(record).hexdigest()[:16]}.json", record)
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        write(directory / _LAST_USE, record)


def is_noted(directory: Path) -> bool:
    """Returns whether any machine has recorded the directory. Releases before 0.6 have not."""
    return _read(directory / _LAST_USE) is not None


def of_this_machine(cluster_directory: Path) -> list[Path]:
    """Returns the directories that this machine has used for this cluster, and that nobody else has used since."""
    own = machine_marks.own()

    def is_own(use: _Use | None) -> bool:
        """Returns whether a record says that this cluster has used a directory on this machine."""
        return (
            use is not None and use.cluster == cluster_directory.name and machine_marks.same_machine(use.machine, own)
        )

    uses = filter(is_own, map(_read, sorted(cluster_directory.glob("used-*.json"))))
    directories = dict.fromkeys(Path(use.directory) for use in uses if use is not None)
    return [directory for directory in directories if is_own(_read(directory / _LAST_USE))]


def _read(file: Path) -> _Use | None:
    """Returns the record in a file, or None if it is missing or damaged."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=_Use)
    except OSError, msgspec.DecodeError:
        return None
