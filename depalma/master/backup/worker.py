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
from typing import IO

import msgspec

from depalma.errors import DepalmaError
from depalma.master.backup.copying import copy, mount_point
from depalma.master.backup.directory import DIRECTORY, ENDING, BackupDirectory, copy_name, read_manifest
from depalma.master.backup.hosted_blobs import Downloads, Source, commit_with_hosted
from depalma.master.backup.manifest import NOT_STORED_YET, Manifest, indispensable, kept
from depalma.master.backup.saving import NewBackup
from depalma.master.backup.secrets_removal import without_variables
from depalma.master.backup.worker_process import CopyRequest, Outcome, Request, SaveRequest
from depalma.model.api.views import BackupGap

#: Each run verifies one of this many slices of the stored files, so by default all are verified once a day.
SCRUB_PARTS = 24
_PR_SET_PDEATHSIG = 1
_MOST_NAMED = 10


def carry_out(
    request: SaveRequest | CopyRequest, progress: Callable[[], None], must_hurry: Callable[[], bool] = bool
) -> Outcome:
    """Saves or copies one backup. An error becomes the `problem` of the outcome."""
    own = BackupDirectory(request.config.master(request.master).directory / DIRECTORY, progress)
    download = Downloads(request.config, Path(request.secrets), must_hurry).fetch
    try:
        return _save(request, own, download) if isinstance(request, SaveRequest) else _copy(request, own, download)
    except OSError as error:
        return Outcome(problem=f"{error.strerror or error}" + (f" ({error.filename})" if error.filename else ""))
    except DepalmaError as error:
        return Outcome(problem=str(error))


def _save(request: SaveRequest, own: BackupDirectory, download: Source) -> Outcome:
    """Saves a backup in the master's own directory. The outcome's `problem` names any parts that are left out."""
    own.create()
    lacks: list[str] = []

    def make(snapshot: IO[bytes]) -> tuple[Manifest, list[str]]:
        for _ in range(2):  # Arguments that had to be fetched may name further blobs.
            backup = NewBackup(own, request.config, request.master, Path(request.secrets))
            made, reasons = commit_with_hosted(backup.save(snapshot, request.at), own, download)
            if backup.unread.isdisjoint(made.chunked_blobs):
                break
        lacks[:] = backup.lacks
        return made, reasons

    with os.fdopen(request.snapshot, "rb", closefd=False) as file:
        snapshot = file if request.config.settings.backup_secrets else without_variables(file)
        gc.collect()  # Two copies of a large state may not fit into memory.
        own.progress()
        made, gap = _add(request, own, lambda: make(snapshot))
    return Outcome(made.name, made.saved_at, f"the newest backup lacks {' and '.join(lacks)}" if lacks else "", gap=gap)


def _copy(request: CopyRequest, own: BackupDirectory, download: Source) -> Outcome:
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
    _, gap = _add(request, target, lambda: copy(manifest, own, target, download))
    problem = ""
    if (newest := target.manifests()[0]).version > manifest.version:
        problem = f"{root / newest.name}{ENDING} holds more than this cluster has done; restore it, or move {root} away"
    return Outcome(manifest.name, manifest.saved_at, problem, mount, gap)


def _add(
    request: Request, directory: BackupDirectory, make: Callable[[], tuple[Manifest, list[str]]]
) -> tuple[Manifest, BackupGap | None]:
    """Adds a backup by calling `make`, and deletes the backups that are no longer kept. Returns it, and what it lacks.

    If the disk is full, it deletes all but the indispensable backups and tries once more.
    """
    settings = request.config.settings
    directory.scrub(request.number % SCRUB_PARTS, SCRUB_PARTS)
    try:
        try:
            made, reasons = make()
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            directory.keep_only(indispensable(directory.manifests()))
            made, reasons = make()
    except OSError, DepalmaError:
        # Delete the files of this attempt, so that failures do not fill the disk.
        directory.keep_only(directory.manifests())
        raise
    directory.keep_only(kept(directory.manifests(), made, settings.backup_days, settings.backup_bytes))
    return made, _gap(made, reasons)


def _gap(made: Manifest, reasons: list[str]) -> BackupGap | None:
    """Says which data a backup lacks, and why. Every user may read that, so it names no data set."""
    if not (lacks := made.lacks):
        return None
    names = ("a data set" if one.name.startswith("data set") else "kept " * one.is_kept + one.name for one in lacks)
    named = list(dict.fromkeys(names))
    more = f" and {len(named) - _MOST_NAMED} more" if len(named) > _MOST_NAMED else ""
    reasons = reasons + [NOT_STORED_YET] * any(one.has_unstored_files for one in lacks)
    why = f", because {' or '.join(reasons)}" if reasons else ""
    return BackupGap(
        text=f"the newest backup lacks data of {', '.join(named[:_MOST_NAMED])}{more}{why}",
        blobs=len(made.lacking_blobs),
        is_failure=made.has_failed,
    )


def main() -> None:
    """Carries out the request on stdin, at a low priority. The process is killed if the master dies."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    os.nice(10)
    with contextlib.suppress(OSError):  # if memory is short, this process is to die, not the master
        Path("/proc/self/oom_score_adj").write_text("1000")
    gc.disable()
    told_s, must_hurry = 0.0, False

    def hurry(*_: object) -> None:
        nonlocal must_hurry
        must_hurry = True

    def progress() -> None:
        """Writes a space to stdout, at most twice a second, which tells the master that this worker does not hang."""
        nonlocal told_s
        if time.monotonic() > told_s + 0.5:
            told_s = time.monotonic()
            os.write(1, b" ")

    signal.signal(signal.SIGUSR1, hurry)
    progress()  # This fails if the master died before PR_SET_PDEATHSIG was set.
    request = msgspec.msgpack.Decoder(SaveRequest | CopyRequest).decode(sys.stdin.buffer.read())
    sys.stdout.buffer.write(msgspec.json.encode(carry_out(request, progress, lambda: must_hurry)))
    sys.stdout.buffer.flush()  # While Python exits, the signal is fatal again.
