"""The files of one service: what to run, who supervises it, and how it ended."""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import json
import os
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from depalma.common.files.durable import replace_file, sync_to_disk
from depalma.common.service import launch, machine_marks

#: Environment variable of every daemon and its children, with the daemon's directory: finds children that outlived it.
MARK = "DEPALMA_DEPLOYED"
_FLOCK = struct.Struct("hhqqi4x")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Definition:
    """What a service runs, and where."""

    argv: list[str]
    unit: str  #: its name for systemd
    fingerprint: str = ""
    environment: dict[str, str] = dataclasses.field(default_factory=dict)  #: cron and systemd give next to none
    machine: machine_marks.Marks = dataclasses.field(default_factory=machine_marks.own)
    state: str = ""  #: a directory without which the daemon must not start
    mount: str = ""  #: the mount point of its data
    autostart: bool = False  #: it should start at boot
    obstacle: str = ""  #: why it does not

    @property
    def is_for_this_machine(self) -> bool:
        """Whether the service was set up on this machine, and not on another one that shares the directory."""
        return machine_marks.same_machine(self.machine, machine_marks.own())

    def awaited(self) -> str:
        """Returns the missing directory or mount that the daemon must wait for, in words; empty if it may start."""
        if self.state and not os.path.isdir(self.state):
            return f"its data in {self.state}"
        # Looking into the directory wakes an automounter.
        if self.mount and not (os.path.exists(f"{self.mount}/.") and os.path.ismount(self.mount)):
            return f"the file system at {self.mount}"
        return ""


class Ending(NamedTuple):
    """How the daemon last ended since this machine booted."""

    code: int  #: negative: by this signal
    final: bool  #: it stays down until somebody starts it, or the machine boots


def clusters_directory() -> Path:
    """Returns the directory for all clusters of this user on this machine."""
    return Path.home() / ".local" / "state" / "depalma" / "clusters"


class ServiceDirectory:
    """The directory of one daemon. Machines may share it, so what concerns processes holds for one boot of one
    machine."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.script = path / "service"  #: the only path that units and crontabs name
        self.program = path / "service.pyz"
        self.launcher = path / "launch.py"
        self.definition_file = path / "service.json"
        self.record_file = path / "process.json"
        self.ending_file = path / "ended.json"
        self.log = path / "log"
        self._supervisor_lock = path / "supervisor.lock"

    def definition(self) -> Definition | None:
        """Returns what should run; None if nothing should."""
        stored = _read(self.definition_file)
        known = {field.name: stored[field.name] for field in dataclasses.fields(Definition) if field.name in stored}
        return Definition(**known) if {"argv", "unit"} <= known.keys() else None

    def define(self, definition: Definition) -> None:
        """Stores what should run; the next start of the daemon uses it."""
        write(self.definition_file, json.dumps(dataclasses.asdict(definition), indent=1).encode())

    def ending(self) -> Ending | None:
        """Returns how the daemon last ended; None if it has not since it was started by hand or by a boot."""
        stored = _read(self.ending_file)
        return Ending(stored["code"], stored["final"]) if stored.get("boot") == launch.boot_id() else None

    def note_ending(self, ending: Ending) -> None:
        """Records how the daemon ended, for this boot. A failure to write is ignored."""
        with contextlib.suppress(OSError):
            write(self.ending_file, json.dumps({"boot": launch.boot_id(), **ending._asdict()}).encode())

    def ran_since_boot(self) -> bool:
        """Returns whether the recorded process is of this boot of this machine."""
        return _read(self.record_file).get("boot") == launch.boot_id()

    def daemon_pid(self) -> int | None:
        """Returns the daemon's pid, if exactly the recorded process runs."""
        record = _read(self.record_file)
        runs = record.get("boot") == launch.boot_id() and launch.runs(record["pid"], record["started"])
        return record["pid"] if runs else None

    def claim(self) -> bool:
        """Takes the supervisor's lock for the rest of this process's life.

        Returns False if another process holds it.
        """
        descriptor = os.open(self._supervisor_lock, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, _own_byte())
        except (BlockingIOError, PermissionError):
            os.close(descriptor)
            return False
        return True

    def supervisor_pid(self) -> int | None:
        """Returns the pid of the process that holds the supervisor's lock; None if none does.

        The supervisor itself must not call this: closing any descriptor of the file drops its POSIX lock.
        """
        question = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, _own_byte(), 1, 0)
        try:
            with self._supervisor_lock.open("rb") as file:
                kind, *_, pid = _FLOCK.unpack(fcntl.fcntl(file, fcntl.F_GETLK, question))
        except FileNotFoundError:
            return None
        return pid if kind != fcntl.F_UNLCK and pid > 0 else None

    def locked(self) -> contextlib.AbstractContextManager[None]:
        """Returns a lock that keeps other processes of this machine from starting or stopping the daemon."""
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        return machine_lock(self.path / "lock")


@contextlib.contextmanager
def machine_lock(file: Path) -> Iterator[None]:
    """Holds an exclusive lock against other processes of this machine. Machines that share the file are not blocked."""
    with file.open("ab") as stream:
        fcntl.lockf(stream, fcntl.LOCK_EX, 1, _own_byte())
        yield


def write(file: Path, data: bytes, mode: int = 0o600) -> None:
    """Replaces a file atomically and durably, unless it already has these contents and this mode."""
    if file.exists() and file.read_bytes() == data and file.stat().st_mode & 0o777 == mode:
        return
    replace_file(file, data, mode)
    sync_to_disk(file.parent)


def _own_byte() -> int:
    """Returns the offset of the byte that processes lock in a lock file, which is derived from the boot id.

    An NFS server keeps the locks of a machine that has lost its power, and they must not block the next boot.
    """
    return zlib.crc32(launch.boot_id().encode()) >> 1


def _read(file: Path) -> dict[str, Any]:
    """Returns the JSON object in a file; an empty one if the file is missing or damaged."""
    try:
        stored = json.loads(file.read_bytes())
    except (FileNotFoundError, ValueError):  # a power cut leaves empty files
        return {}
    return stored if isinstance(stored, dict) else {}
