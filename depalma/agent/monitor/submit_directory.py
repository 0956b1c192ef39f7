"""Finds out whether this host shares the directory from which a job was submitted. Standard library only.

It is asked by the process that is about to enter the directory: inside the task's sandbox, and where it may hang.
"""

from __future__ import annotations

import os

from depalma.agent.monitor.fork_exec import ChildMessages
from depalma.agent.monitor.mounts import Mounts
from depalma.agent.monitor.same_directory import is_shared

#: As in model/submit_directory.py. The id is `INODE:CTIME`, as the client saw them.
SUBMIT_DIR, SUBMIT_DIR_ID = b"DEPALMA_SUBMIT_DIR", b"DEPALMA_SUBMIT_DIR_ID"


def choose(
    given: dict[bytes, bytes], scratch: str, mounts: Mounts, messages: ChildMessages | None
) -> tuple[str, dict[bytes, bytes]]:
    """Returns the submit directory if it is shared and writable, else `scratch`, with the environment to match.

    Errors: MayHang.
    """
    environment = dict(given)
    directory, identity = os.fsdecode(environment.get(SUBMIT_DIR, b"")), environment.pop(SUBMIT_DIR_ID)
    mounts.check(directory)
    if messages is not None:
        messages.say(f"entering the working directory {directory}")
    if is_shared(directory, identity) and os.access(directory, os.W_OK | os.X_OK):
        return directory, environment
    for name in environment.keys() & {SUBMIT_DIR, b"SLURM_SUBMIT_DIR"}:
        environment[name] = os.fsencode(scratch)
    return scratch, environment
