"""Seals a process that is about to become a task with `reuse`: it can use only the listed paths. Standard library only.

```
scratch/SLOT/task.home/   HOME of the sealed process; empty when it starts
scratch/SLOT/task.tmp/    likewise its TMPDIR
```
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Sequence
from typing import NamedTuple

from depalma.agent.monitor import landlock
from depalma.agent.monitor.fork_exec import SpawnError
from depalma.agent.monitor.python_paths import python_paths
from depalma.agent.monitor.short_paths import short_tmpdir
from depalma.agent.monitor.system_paths import KERNEL

#: This variable brings a `Seal` to the monitor. The process does not get it.
SEAL = "DEPALMA_SEAL"
_HOME, _TMP = ".home", ".tmp"


class Seal(NamedTuple):
    """What a process may use, each with all that is below it."""

    scratch: str
    writable: Sequence[str]  #: directories of the agent
    readable: Sequence[str]  #: those that are missing are passed over
    python: str = ""  #: an interpreter whose `python_paths` are readable too
    #: Directories of the job's own search paths. A loader would pass over a closed one, and take other code.
    searched: Sequence[str] = ()

    @classmethod
    def decode(cls, text: bytes) -> Seal:
        return cls(*json.loads(text))

    def encode(self) -> bytes:
        return json.dumps(self).encode()


def empty_places(scratch: str, trash: str) -> None:
    """Makes sure that the home and the temporary directory beside a scratch directory are empty. Errors: OSError."""
    for path in (scratch + _HOME, scratch + _TMP):
        with contextlib.suppress(FileNotFoundError):
            if os.lstat(path).st_mode == 0o40700 and not os.listdir(path):
                continue
            if not os.path.islink(path):
                os.chmod(path, 0o700)  # A directory that must not be written cannot be moved either.
            os.rename(path, f"{trash}/{os.urandom(8).hex()}.sealed")
        os.makedirs(path, 0o700)


def enter(seal: Seal) -> dict[bytes, bytes]:
    """Seals the calling process for good, and returns the variables that name its places. It may hang.

    Errors: OSError, SpawnError.
    """
    for path in seal.writable:
        if not os.path.isdir(path):
            os.makedirs(path, 0o700, exist_ok=True)
    variables = {b"HOME": os.fsencode(seal.scratch + _HOME), b"TMPDIR": os.fsencode(short_tmpdir(seal.scratch + _TMP))}
    of_python = python_paths(seal.python) if seal.python else ()
    landlock.allow_only(readable=(*seal.readable, *of_python), writable=(*seal.writable, *KERNEL))
    for directory in filter(os.path.isdir, seal.searched):
        try:
            os.close(os.open(directory, os.O_RDONLY))
        except PermissionError:
            raise SpawnError(f"{directory} is on a search path of the job, but it may not read there", 126) from None
    return variables
