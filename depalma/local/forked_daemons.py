"""The program's end of the process from which a local cluster's daemons are forked (daemon_forkserver.py)."""

from __future__ import annotations

import contextlib
import marshal
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping
from pathlib import Path

from depalma.local import daemon_forkserver

_DAEMONS = ("depalma.master", "depalma.remote")
_ANSWER_BYTES = 64
_COMMAND_LINE_BYTES = 1000  #: room for the command line of a daemon


class ForkedDaemon:
    """A daemon that was forked; it offers what is used of `subprocess.Popen`."""

    def __init__(self, server: DaemonForkServer, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._server = server
        self._lock = threading.Lock()

    def poll(self) -> int | None:
        """Returns the exit code, None while it runs."""
        with self._lock:  # The server can reap a daemon only once.
            if self.returncode is None:
                self.returncode = self._server.exit_code(self.pid)
        return self.returncode


class DaemonForkServer:
    """Starts masters and agents in milliseconds. It has to be closed; the daemons go on without it."""

    def __init__(self, environ: Mapping[str, str], modules: tuple[str, ...] = _DAEMONS) -> None:
        self._modules = modules
        self._near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._lock = threading.Lock()
        self._inherited = _read_at_start(environ)
        with far:
            self._popen = subprocess.Popen(
                [sys.executable, "-P", daemon_forkserver.__file__, "." * _COMMAND_LINE_BYTES, *modules],
                stdin=far.fileno(),
                cwd="/",
                env=dict(environ),
                start_new_session=True,
            )

    def start(self, argv: list[str], directory: Path, environ: Mapping[str, str], log: Path) -> ForkedDaemon | None:
        """Starts a daemon; returns None if this program, or its environment, needs an interpreter of its own."""
        known = argv[:2] == [sys.executable, "-m"] and argv[2] in self._modules
        if not known or _read_at_start(environ) != self._inherited:
            return None
        pid = self._ask("start", argv, str(directory), dict(environ), str(log))
        return ForkedDaemon(self, pid) if pid else None

    def exit_code(self, pid: int) -> int | None:
        """Returns the exit code of a daemon, None while it runs; -1 if this process has died and nobody knows it."""
        code = self._ask("ended", pid)
        if code is None and self._popen.poll() is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, 0)
                return None
            return -1
        return code

    def _ask(self, *question: str | int | list[str] | dict[str, str]) -> int | None:
        with self._lock, contextlib.suppress(OSError):
            self._near.send(marshal.dumps(question))
            if answer := self._near.recv(_ANSWER_BYTES):
                found: int | None = marshal.loads(answer)
                return found
        return None

    def close(self) -> None:
        """Ends the process."""
        self._near.close()
        self._popen.wait()


def _read_at_start(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that work only when a program begins: those of the interpreter and of the linker."""
    return {name: value for name, value in environ.items() if name.startswith(("PYTHON", "LD_", "MALLOC_"))}
