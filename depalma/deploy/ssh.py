"""Runs programs on a machine with the system's `ssh` and the user's configuration, over one shared connection."""

from __future__ import annotations

import random
import re
import shlex
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import IO

from msgspec import Struct

from depalma.errors import DepalmaError

CONNECT_S = 10
#: How long the shared connection stays open if depalmactl is killed.
PERSIST_S = 60
#: The path of a socket has at most 107 bytes, and ssh needs 75 of them.
_LONGEST_DIRECTORY = 30
#: The exit code of ssh if the connection failed.
_NOT_CONNECTED = 255
#: Printed on both streams before a script: what comes earlier is from login scripts.
_BEGIN = "depalma-begin"
#: What ssh says if a server hangs up before the login, as sshd does while too many others are pending.
_HUNG_UP = re.compile(r"kex_exchange_identification|Connection (closed|reset) by \S+ port")
#: The longest pause before each further try of such a login.
_PAUSES_S = (1.0, 2.0, 4.0, 8.0)


class HostFailed(DepalmaError):
    """The operation failed on a machine; the message says why."""


class _LoginDropped(HostFailed):
    """The machine or its jump host has hung up before the login, so nothing has run."""


class SshResult(Struct, frozen=True):
    """The result of a program on the machine."""

    code: int
    output: bytes
    errors: str

    def last_error(self) -> str:
        """Returns the program's last line on stderr, or its exit code if it printed none."""
        lines = [line.strip() for line in self.errors.splitlines() if line.strip()]
        return lines[-1][:300] if lines else f"exit code {self.code}"


class ControlSockets:
    """A temporary directory for control sockets, whose paths must be short. Use it as a context."""

    def __enter__(self) -> Path:
        """Creates the directory for ssh's control sockets; in /tmp if the usual place would make paths too long."""
        usual = tempfile.gettempdir()
        place = usual if len(usual) <= _LONGEST_DIRECTORY else "/tmp"
        self._directory = tempfile.TemporaryDirectory(prefix="dpc-", dir=place)
        return Path(self._directory.name)

    def __exit__(self, *_: object) -> None:
        self._directory.cleanup()


class Ssh:
    """Runs programs on one machine."""

    def __init__(self, target: str, sockets: Path, options: Sequence[str] = ()) -> None:
        """Prepares the `ssh` command line: no prompts, no forwarding, and a shared connection below `sockets`."""
        self.target = target
        self._has_logged_in = False
        settings = {
            "BatchMode": "yes",  # nobody could answer a prompt
            "ConnectTimeout": CONNECT_S,
            "ServerAliveInterval": 5,
            "ServerAliveCountMax": 3,
            "ControlMaster": "auto",
            "ControlPath": sockets / "%C",
            "ControlPersist": PERSIST_S,
            "ForwardAgent": "no",
            "ForwardX11": "no",
            "ClearAllForwardings": "yes",  # a forwarded port may be in use by the user's own session
            "RemoteCommand": "none",
            "LogLevel": "ERROR",
        }
        pairs = [word for name, value in settings.items() for word in ("-o", f"{name}={value}")]
        self._words = ["ssh", "-T", *options, *pairs]

    def run(self, script: str, *arguments: str, stdin: bytes | IO[bytes] = b"", timeout_s: float = 60.0) -> SshResult:
        """Runs `sh -c SCRIPT` there and returns its result. Errors: HostFailed if ssh fails or the time is over.

        The script must have no quote, backslash, exclamation mark or line end, so that no login shell changes it.
        """
        if any(character in script for character in "'\\!\n"):
            raise ValueError(f"login shells might change this script: {script}")
        command = shlex.join(["sh", "-c", f"echo {_BEGIN}; echo {_BEGIN} >&2; {script}", "depalma", *arguments])
        for pause_s in _PAUSES_S:
            try:
                return self._run(command, stdin, timeout_s)
            except _LoginDropped:
                time.sleep(random.uniform(pause_s / 2, pause_s))  # Logins that were dropped together part ways.
        return self._run(command, stdin, timeout_s)

    def _run(self, command: str, stdin: bytes | IO[bytes], timeout_s: float) -> SshResult:
        """Tries once to run a command line that prints `_BEGIN`. Errors: HostFailed."""
        given: dict[str, object] = {"input": stdin} if isinstance(stdin, bytes) else {"stdin": stdin}
        try:
            done = subprocess.run(  # type: ignore[call-overload]
                [*self._words, "--", self.target, command], capture_output=True, timeout=timeout_s, check=False, **given
            )
        except subprocess.TimeoutExpired:
            raise HostFailed(f"no answer within {timeout_s:g} s") from None
        except FileNotFoundError:
            raise HostFailed("ssh is missing on this machine: install the OpenSSH client") from None
        _, began, output = done.stdout.partition(f"{_BEGIN}\n".encode())
        result = SshResult(done.returncode, output, done.stderr.decode("utf-8", "replace").split(f"{_BEGIN}\n", 1)[-1])
        self._has_logged_in |= bool(began)
        if result.code == _NOT_CONNECTED:
            lines = result.errors.strip().splitlines()
            why = result.last_error()
            # If a jump host is gone before ssh has written to it, ssh says nothing at all.
            if "connection closed" in why.lower() or not lines:
                lines = self._why_closed()
                why = "; ".join(lines[-4:])[:600] or why
            # Later commands use the shared connection, and may have begun when that breaks.
            is_dropped = not self._has_logged_in and all(map(_HUNG_UP.search, lines))
            raise (_LoginDropped if is_dropped else HostFailed)(f"ssh: {why.removeprefix('ssh: ')}")
        if not began:
            said = SshResult(result.code, b"", done.stdout.decode("utf-8", "replace") + result.errors).last_error()
            raise HostFailed(f"its login shell runs no command ({said}): `ssh {self.target} echo ok` must print ok")
        return result

    def _why_closed(self) -> list[str]:
        """Connects again without connection sharing, and returns the lines of ssh's error messages, if it fails.

        With ControlPersist, ssh discards the messages of a failing jump host.
        """
        alone = ["-o", "ControlPath=none", "-o", "ControlPersist=no"]  # the first value of an option counts
        words = ["ssh", *alone, *self._words[1:], "--", self.target, "true"]
        try:
            done = subprocess.run(words, input=b"", capture_output=True, timeout=2 * CONNECT_S, check=False)
        except subprocess.TimeoutExpired:
            return [f"no answer within {2 * CONNECT_S} s"]
        return done.stderr.decode("utf-8", "replace").strip().splitlines() if done.returncode == _NOT_CONNECTED else []

    def close(self) -> None:
        """Closes the shared connection."""
        subprocess.run([*self._words, "-O", "exit", "--", self.target], capture_output=True, check=False)
