"""Starts a command in its caller's directory and with that caller's umask, or fails. Standard library only.

It is asked by the process that is about to enter the directory: inside the task's sandbox, and where it may hang.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from depalma.agent.monitor.fork_exec import ChildMessages, SpawnError
from depalma.agent.monitor.mounts import Mounts
from depalma.agent.monitor.same_directory import is_shared

#: As in model/data/submit_directory.py. The id is `INODE:CTIME`, as the client saw them.
SUBMIT_DIR, SUBMIT_DIR_ID = b"DEPALMA_SUBMIT_DIR", b"DEPALMA_SUBMIT_DIR_ID"
_BY_HOST, _SUBMIT_UMASK = b"?", b"DEPALMA_SUBMIT_UMASK"


def choose(
    given: dict[bytes, bytes], scratch: str, mounts: Mounts, messages: ChildMessages | None
) -> tuple[str, dict[bytes, bytes]]:
    """Returns the submit directory, and the environment to match. Errors: SpawnError if it is not shared; MayHang.

    A job of 0.6 or older gets `scratch` instead, also if the directory is not writable.
    """
    environment = dict(given)
    directory, identity = os.fsdecode(environment.get(SUBMIT_DIR, b"")), environment.pop(SUBMIT_DIR_ID)
    mounts.check(directory)
    if messages is not None:
        messages.say(f"entering the working directory {directory}")
    if not identity.endswith(_BY_HOST):
        if is_shared(directory, identity):
            return directory, environment
        raise SpawnError(
            f"the task was to run in its caller's directory {directory}, which this host does not share; "
            "submit it again with --in-scratch or --project, or from a directory that hosts share",
            126,
        )
    if is_shared(directory, identity.removesuffix(_BY_HOST)) and os.access(directory, os.W_OK | os.X_OK):
        return directory, environment
    for name in environment.keys() & {SUBMIT_DIR, b"SLURM_SUBMIT_DIR"}:
        environment[name] = os.fsencode(scratch)
    return scratch, environment


@contextmanager
def callers_umask(environment: dict[bytes, bytes]) -> Iterator[None]:
    """Takes the caller's umask out of an environment, and has it while a process is started under the same account."""
    uid, _, umask = environment.pop(_SUBMIT_UMASK, b"").partition(b":")
    own = os.umask(int(umask) & 0o777) if umask and uid == b"%d" % os.getuid() else None
    try:
        yield
    finally:
        if own is not None:
            os.umask(own)
