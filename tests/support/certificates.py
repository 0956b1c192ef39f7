"""Throwaway secrets and certificates for tests with real replicas and masters."""

from __future__ import annotations

import fcntl
from collections.abc import Iterable
from pathlib import Path

from depalma.common.security import secret_files
from depalma.common.security.certificates import CA_FILE, HOSTS_FILE, member_file

CLUSTER = "test"


def throwaway_secrets(directory: Path, member_ids: Iterable[str], *, cluster: str = CLUSTER) -> Path:
    """Creates the missing secrets of a cluster and returns their directory.

    Several processes may call this at once. If nothing is missing, it is fast.
    """
    ids = list(member_ids)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    names = [*secret_files.TOKEN_FILES, CA_FILE, HOSTS_FILE, *(member_file(member_id) for member_id in ids)]
    with (directory.parent / f".{directory.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not all((directory / name).exists() for name in names):
            secret_files.prepare(directory, cluster, ids)
    return directory
