"""The client of the fork server (daemon_forkserver.py), from which the daemons of a local cluster are forked."""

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

from depalma.deploy.local import daemon_forkserver

_DAEMONS = ("depalma.master", "depalma.remote")
_ANSWER_BYTES = 64
_COMMAND_LINE_BYTES = 1000  #: room for the command line of a daemon


class ForkedDaemon:
    """A daemon that the fork server has started, with the part of `subprocess.Popen`'s interface that is needed."""

    def __init__(self, server: DaemonForkServer, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._server = server
        self._lock = threading.Lock()

    def poll(self) -> int | None:
        """Returns the daemon's exit code, or None while it runs."""
        with self._lock:  # The server can reap a daemon only once.
            if self.returncode is None:
                self.returncode = self._server.exit_code(self.pid)
        return self.returncode


class DaemonForkServer:
    """Starts masters and agents in milliseconds. It has to be closed; the daemons go on without it."""

    def __init__(self, environ: Mapping[str, str], modules: tuple[str, ...] = _DAEMONS) -> None:
        """Starts the fork server, which imports `modules` once, with a socket to this process as its stdin.

        The argument made of dots is padding, which each forked daemon overwrites with its own command line.
        """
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
        """Forks a daemon. Returns None if the caller has to start a new interpreter instead.

        That is so for a module that the server has not imported, for other variables of the interpreter or the linker
        than the server has, and if the server has died.
        """
        known = argv[:2] == [sys.executable, "-m"] and argv[2] in self._modules
        if not known or _read_at_start(environ) != self._inherited:
            return None
        pid = self._ask("start", argv, str(directory), dict(environ), str(log))
        return ForkedDaemon(self, pid) if pid else None

    def exit_code(self, pid: int) -> int | None:
        """Returns a daemon's exit code, or None while it runs.

        It is -1 if the code was lost with a dead fork server.
        """
        code = self._ask("ended", pid)
        if code is None and self._popen.poll() is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, 0)
                return None
            return -1
        return code

    def _ask(self, *question: str | int | list[str] | dict[str, str]) -> int | None:
        """Sends one message to the fork server, and returns its answer, or None if the server is gone."""
        with self._lock, contextlib.suppress(OSError):
            self._near.send(marshal.dumps(question))
            if answer := self._near.recv(_ANSWER_BYTES):
                found: int | None = marshal.loads(answer)
                return found
        return None

    def close(self) -> None:
        """Ends the fork server. The daemons keep running."""
        self._near.close()
        self._popen.wait()


def _read_at_start(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that the interpreter and the linker read only at start-up, and not in a fork."""
    return {name: value for name, value in environ.items() if name.startswith(("PYTHON", "LD_", "MALLOC_"))}
