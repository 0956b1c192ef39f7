"""A master's side of the process that saves or copies a backup (worker.py), and their messages."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import msgspec
from msgspec import Struct

import depalma
from depalma.common.config import ClusterConfig
from depalma.model.api.views import BackupGap

#: A worker without progress is reported after STALLED_S, and killed after GIVE_UP_S.
STALLED_S, GIVE_UP_S = 60.0, 900.0
_LOOK_S = 0.1
#: The master may have found its package in a way that a new interpreter would not.
_PROGRAM = "import sys; sys.path.append(sys.argv[1]); from depalma.master.backup.worker import main; main()"


class Request(Struct, frozen=True, tag=True):
    config: ClusterConfig
    master: str
    number: int  #: counts the runs
    secrets: str  #: their directory


class SaveRequest(Request, frozen=True):
    snapshot: int  #: an open descriptor, which stays readable when the master replaces the file
    at: float


class CopyRequest(Request, frozen=True):
    name: str
    last_mount: str


class Outcome(Struct, frozen=True):
    name: str = ""  #: of the backup that is there now; empty if it failed
    saved_at: float | None = None
    problem: str = ""
    mount: str = ""  #: the mount point of the second place
    gap: BackupGap | None = None


async def run_worker(
    request: SaveRequest | CopyRequest, on_stall: Callable[[str], None], must_hurry: Callable[[], bool]
) -> Outcome:
    """Runs a request in a worker process, and returns its outcome. `on_stall` is called while it makes no progress.

    Once `must_hurry()`, the worker fetches no more from hosts.

    It returns only when the worker has exited. A worker that hangs in the kernel may survive SIGKILL, and such workers
    must not pile up.
    """
    try:
        process = _start(request)
    except OSError as error:
        return Outcome(problem=f"no process can be started: {error}")
    assert process.stdout is not None
    os.set_blocking(process.stdout.fileno(), False)
    # Silence is counted in polls and not by the clock, so that a suspended machine does not look like a hang.
    answer, silent_s = b"", 0.0
    stalled = "it hangs; check the disk, or its server"
    try:
        while process.poll() is None:
            await asyncio.sleep(_LOOK_S)
            data = process.stdout.read() or b""
            answer, silent_s = answer + data, 0.0 if data else silent_s + _LOOK_S
            if answer and must_hurry():  # Before its first output, the worker would die of the signal.
                process.send_signal(signal.SIGUSR1)
            if silent_s > STALLED_S:
                on_stall(stalled)
            if silent_s > GIVE_UP_S:
                process.kill()
        return msgspec.json.decode(answer + (process.stdout.read() or b""), type=Outcome)
    except msgspec.MsgspecError:
        ended = f"its process ended with status {process.returncode}; see the master's log, and its free memory"
        return Outcome(problem=stalled if silent_s > GIVE_UP_S else ended)
    finally:
        process.kill()
        process.stdout.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(0.2)  # it has ended already, unless the master is stopping


def _start(request: SaveRequest | CopyRequest) -> subprocess.Popen[bytes]:
    """Starts the worker with the request on its stdin. It inherits the snapshot's file descriptor."""
    with tempfile.TemporaryFile() as stdin:  # not `os.memfd_create`, which the Pythons of conda lack
        stdin.write(msgspec.msgpack.encode(request))
        stdin.seek(0)
        return subprocess.Popen(
            [sys.executable, "-P", "-c", _PROGRAM, str(Path(depalma.__file__).parents[1])],
            bufsize=0,
            stdin=stdin,
            stdout=subprocess.PIPE,
            pass_fds=[request.snapshot] if isinstance(request, SaveRequest) else [],
        )
