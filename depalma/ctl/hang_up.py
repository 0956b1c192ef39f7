"""Ends a user's interactive session when its `depalmactl` is killed.

The cluster cannot tell a killed client from a laptop that resets its connections and goes to sleep, so it waits for
both to return. A watchdog process on the client's machine can tell, and frees the job's GPU at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
from collections.abc import Iterator

import msgspec

from depalma.ctl.global_options import own_command
from depalma.ctl.session import CliSession
from depalma.model.api.views import ExecGranted

#: A shell that blocks on a pipe from this process, and runs its arguments when our death closes that pipe.
_WATCHDOG = ("/bin/sh", "-c", 'read nothing; exec "$@"', "depalma-watchdog")


@contextlib.contextmanager
def watchdog(session: CliSession, granted: ExecGranted) -> Iterator[bool]:
    """Starts a process that hangs up the stream if this process is killed within the block.

    Yields whether the watchdog could be started.
    """
    words = own_command(session, "attach", granted.task, "--hang-up", msgspec.json.encode(granted).decode())
    quiet = subprocess.DEVNULL
    try:
        process = subprocess.Popen(
            [*_WATCHDOG, *words], stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True
        )
    except OSError:  # Windows has no such shell.
        yield False
        return
    with process:
        try:
            yield True
        finally:
            process.kill()


def hang_up(session: CliSession, granted_json: str) -> None:
    """Connects to a stream in place of its dead client, only to tell the host that it need not wait for that client."""
    from depalma.client.sessions.resuming import ExecNotStarted, connected
    from depalma.common.streams.stream import Stream

    async def connect_once() -> None:
        granted = msgspec.json.decode(granted_json, type=ExecGranted)
        async with connected(session.connections, granted, Stream(), patience_s=1):
            pass

    with contextlib.suppress(ExecNotStarted):  # Without the dead client's offsets, the stream cannot go on.
        asyncio.run(connect_once())
