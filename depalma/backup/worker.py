"""The process that saves or copies one backup for a master, started by worker_process.py.

The request is on stdin. Stdout gets a space now and then as a sign of progress, and the outcome at the end.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import gc
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from depalma.backup.copying import copy, mount_point
from depalma.backup.directory import DIRECTORY, ENDING, BackupDirectory, copy_name, read_manifest
from depalma.backup.manifest import Manifest, indispensable, kept
from depalma.backup.saving import NewBackup
from depalma.backup.worker_process import CopyRequest, Outcome, Request, SaveRequest
from depalma.errors import DepalmaError

#: Each run verifies one of this many slices of the stored files, so by default all are verified once a day.
SCRUB_PARTS = 24
_PR_SET_PDEATHSIG = 1


def carry_out(request: SaveRequest | CopyRequest, progress: Callable[[], None]) -> Outcome:
    """Saves or copies one backup. An error becomes the `problem` of the outcome."""
    own = BackupDirectory(request.config.master(request.master).directory / DIRECTORY, progress)
    try:
        return _save(request, own) if isinstance(request, SaveRequest) else _copy(request, own)
    except OSError as error:
        return Outcome(problem=f"{error.strerror or error}" + (f" ({error.filename})" if error.filename else ""))
    except DepalmaError as error:
        return Outcome(problem=str(error))


def _save(request: SaveRequest, own: BackupDirectory) -> Outcome:
    """Saves a backup in the master's own directory. The outcome's `problem` names any parts that are left out."""
    own.create()
    backup = NewBackup(own, request.config, request.master, Path(request.secrets))
    with os.fdopen(request.snapshot, "rb", closefd=False) as snapshot:
        made = _add(request, own, lambda: backup.save(snapshot, request.at))
    problem = f"the newest backup lacks {' and '.join(dict.fromkeys(backup.lacks))}" if backup.lacks else ""
    return Outcome(made.name, made.saved_at, problem)


def _copy(request: CopyRequest, own: BackupDirectory) -> Outcome:
    """Copies a backup to `settings.backup_dir`, and reports it if that place has a newer state than this cluster."""
    place = Path(request.config.settings.backup_dir).expanduser()
    mount = mount_point(place, request.last_mount)
    root = place / copy_name(request.config.cluster, request.master)
    # Space is reserved for the master's log only if the copy shares its disk.
    is_own_disk = place.stat().st_dev == own.root.stat().st_dev
    target = (
        BackupDirectory(root, own.progress) if is_own_disk else BackupDirectory(root, own.progress, reserve_bytes=0)
    )
    target.create()
    manifest = read_manifest(own.root / f"{request.name}{ENDING}")
    _add(request, target, lambda: copy(manifest, own, target))
    problem = ""
    if (newest := target.manifests()[0]).version > manifest.version:
        problem = f"{root / newest.name}{ENDING} holds more than this cluster has done; restore it, or move {root} away"
    return Outcome(manifest.name, manifest.saved_at, problem, mount)


def _add(request: Request, directory: BackupDirectory, make: Callable[[], Manifest]) -> Manifest:
    """Adds a backup by calling `make`, and deletes the backups that are no longer kept.

    If the disk is full, it deletes all but the indispensable backups and tries once more.
    """
    settings = request.config.settings
    directory.scrub(request.number % SCRUB_PARTS, SCRUB_PARTS)
    try:
        try:
            made = make()
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            directory.keep_only(indispensable(directory.manifests()))
            made = make()
    except OSError, DepalmaError:
        # Delete the files of this attempt, so that failures do not fill the disk.
        directory.keep_only(directory.manifests())
        raise
    directory.keep_only(kept(directory.manifests(), made, settings.backup_days, settings.backup_bytes))
    return made


def main() -> None:
    """Carries out the request on stdin, at a low priority. The process is killed if the master dies."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    os.nice(10)
    with contextlib.suppress(OSError):  # if memory is short, this process is to die, not the master
        Path("/proc/self/oom_score_adj").write_text("1000")
    gc.disable()
    told_s = 0.0

    def progress() -> None:
        """Writes a space to stdout, at most twice a second, which tells the master that this worker does not hang."""
        nonlocal told_s
        if time.monotonic() > told_s + 0.5:
            told_s = time.monotonic()
            os.write(1, b" ")

    progress()  # This fails if the master died before PR_SET_PDEATHSIG was set.
    request = msgspec.msgpack.Decoder(SaveRequest | CopyRequest).decode(sys.stdin.buffer.read())
    sys.stdout.buffer.write(msgspec.json.encode(carry_out(request, progress)))
