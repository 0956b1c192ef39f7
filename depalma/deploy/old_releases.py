"""Removes the releases that nothing uses any more, on this machine or on another with the same home directory."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
from collections.abc import Iterator
from pathlib import Path


def remove_unused(home: Path) -> None:
    """Deletes each installed release that no daemon's record, no systemd unit and no running process refers to."""
    releases = home / ".local/state/depalma/env"
    with (releases / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # install.py takes the same lock.
        uses = b"\n".join(_uses(home))
        for release in releases.iterdir():
            if release.is_dir() and os.fsencode(f"/{release.name}/") not in uses:
                (release / "complete").unlink(missing_ok=True)
                shutil.rmtree(release, ignore_errors=True)  # NFS keeps files that are open: these go the next time


def _uses(home: Path) -> Iterator[bytes]:
    """Yields every text that may contain the path of a release in use: records, units, argvs and DEPALMA_PYTHON."""
    state = home / ".local/state/depalma"
    records = state.glob("clusters/*/*/*.json")
    units = home.glob(".config/systemd/user/depalma-*.service")
    processes = (Path("/proc", name, "cmdline") for name in os.listdir("/proc") if name.isdigit())
    for file in (*records, *units, *processes):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            yield file.read_bytes()
    # A command outlives upgrades, and runs `depalmactl` and Slurm's commands from the release that started it.
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            environment = Path("/proc", name, "environ").read_bytes().split(b"\0")
            yield from (entry for entry in environment if entry.startswith(b"DEPALMA_PYTHON="))
