"""Runs a program that checks something of the host, and that may hang for ever."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping

_LOOK_S = 0.05
_TAIL_BYTES = 4096
_MOST_CHARACTERS = 200


class CheckProgram:
    """A shell command. The monitor does not start it, since it has to run without a lease and without a disk."""

    def __init__(self, command: str, environment: Mapping[str, str], timeout_s: float) -> None:
        self._command = command
        self._environment = environment
        self._timeout_s = timeout_s
        self._process: subprocess.Popen[bytes] | None = None

    async def run(self) -> str:
        """Runs the check with a timeout. Returns its last line or other reason if it fails; empty if it succeeds."""
        late = f"no answer within {self._timeout_s:g} s"
        if not self._reap():
            return late  # Not even SIGKILL has ended the last run, and further ones would pile up.
        try:
            process = self._process = self._start()
        except OSError as error:
            return f"cannot be started: {error.strerror}"
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)
        said, code = b"", None
        try:
            for _ in range(round(self._timeout_s / _LOOK_S)):  # counted, not timed: the host may sleep meanwhile
                await asyncio.sleep(_LOOK_S)
                code = process.poll()
                said = (said + (process.stdout.read(1 << 16) or b""))[-_TAIL_BYTES:]
                if code is not None:
                    break
        finally:
            process.stdout.close()
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
        if not code:
            return late if code is None else ""
        line = said.decode(errors="replace").strip().rpartition("\n")[2][:_MOST_CHARACTERS]
        return "".join(filter(str.isprintable, line)) or (f"exit code {code}" if code > 0 else f"signal {-code}")

    def _start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            ["/bin/sh", "-c", self._command],
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd="/",
            env=self._environment,
            start_new_session=True,
        )

    def _reap(self) -> bool:
        """Reaps the last run's process group, and returns whether all of it is gone. The agent inherits its orphans."""
        if self._process is None:
            return True
        try:
            while self._process.poll() is not None and os.waitpid(-self._process.pid, os.WNOHANG)[0]:
                pass
        except ChildProcessError:
            return True
        return False
