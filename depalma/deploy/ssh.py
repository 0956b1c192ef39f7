"""Runs programs on a machine with the system's `ssh` and the user's configuration, over one shared connection."""

from __future__ import annotations

import shlex
import subprocess
import tempfile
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


class HostFailed(DepalmaError):
    """The operation failed on a machine; the message says why."""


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
        if result.code == _NOT_CONNECTED:
            why = result.last_error()
            # If a jump host is gone before ssh has written to it, ssh says nothing at all.
            if "connection closed" in why.lower() or not result.errors.strip():
                why = self._why_closed() or why
            raise HostFailed(f"ssh: {why.removeprefix('ssh: ')}")
        if not began:
            said = SshResult(result.code, b"", done.stdout.decode("utf-8", "replace") + result.errors).last_error()
            raise HostFailed(f"its login shell runs no command ({said}): `ssh {self.target} echo ok` must print ok")
        return result

    def _why_closed(self) -> str:
        """Connects again without connection sharing, and returns ssh's error messages, or "".

        With ControlPersist, ssh discards the messages of a failing jump host.
        """
        alone = ["-o", "ControlPath=none", "-o", "ControlPersist=no"]  # the first value of an option counts
        words = ["ssh", *alone, *self._words[1:], "--", self.target, "true"]
        try:
            done = subprocess.run(words, input=b"", capture_output=True, timeout=2 * CONNECT_S, check=False)
        except subprocess.TimeoutExpired:
            return ""
        lines = done.stderr.decode("utf-8", "replace").strip().splitlines()
        return "; ".join(lines[-4:])[:600] if done.returncode == _NOT_CONNECTED else ""

    def close(self) -> None:
        """Closes the shared connection."""
        subprocess.run([*self._words, "-O", "exit", "--", self.target], capture_output=True, check=False)
