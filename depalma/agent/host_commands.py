"""Runs programs that are no tasks, through the monitor: host-wide commands, and installations of environments."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from depalma.agent.directory.untrusted_files import tail
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor.messages import LEASE_OVER, ProcessExit, SpawnRequest
from depalma.agent.monitor.process_tree import OWNER
from depalma.agent.monitor_link import MonitorLink
from depalma.agent.sandboxes.layout import inherited_variables
from depalma.errors import DepalmaError

#: The ids under which the monitor knows the variables of these programs, outside and inside sandboxes. The runner uses
#: -3, and -1 and above.
_ENVIRONMENT, _ENVIRONMENT_OF_USERS = -2, -4
_SECRET = frozenset(["DEPALMA_TOKEN", "DEPALMA_TOKEN_FILE"])
_GRACE_S = 5.0


class Interrupted(DepalmaError):
    """The program was killed when the lease expired or the monitor died; it is to be run again."""


class HostCommandResult(Struct, frozen=True):
    """How a program ended."""

    exit_code: int  #: 128 + n for signal n, 124 after its time limit
    reason: str  #: empty when it is 0
    output: str  #: its last lines


class HostCommands:
    """Runs programs through the monitor, under negative keys."""

    def __init__(self, root: Path, host: str, link: MonitorLink) -> None:
        self._root = root
        self._host = host
        self._link = link
        self._next_key = -1
        self._waiting: dict[int, asyncio.Future[ProcessExit]] = {}

    @property
    def is_busy(self) -> bool:
        """Whether any program runs."""
        return bool(self._waiting)

    async def run(
        self,
        argv: list[str],
        log: Path | None,
        *,
        cwd: Path,
        variables: Mapping[str, str],
        timeout_s: float = 0.0,
        user: str = "",
    ) -> HostCommandResult:
        """Runs a program to its end, in the sandbox of `user`, if any. It prints to `log`, if any.

        Errors: Interrupted.
        """
        if log is not None:
            log.unlink(missing_ok=True)
        key = self._next_key
        self._next_key -= 1
        environment = self._tell_environment(user)
        files = (f">{log}", f">{log}") if log else (os.devnull, os.devnull)
        extra = {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}
        words = [os.fsencode(word) for word in argv]
        ended: asyncio.Future[ProcessExit] = asyncio.get_running_loop().create_future()
        self._waiting[key] = ended
        self._link.send(SpawnRequest(key, words, environment, extra, str(cwd), files, user=user))
        self._link.flush()
        late = False
        try:
            await asyncio.wait([ended], timeout=timeout_s or None)
            if not ended.done():
                late = True
                self._kill(key)
            end = await ended
        except BaseException:
            self._kill(key)
            raise
        finally:
            self._waiting.pop(key, None)
        if end.error_code == LEASE_OVER:
            raise Interrupted(end.error)
        code = os.waitstatus_to_exitcode(end.status)
        code = 128 - code if code < 0 else code
        output = tail(log) if log else ""
        if late:
            return HostCommandResult(124, f"timed out after {timeout_s:g} s", output)
        return HostCommandResult(code, end.error or (f"exit code {code}" if code else ""), output)

    def _kill(self, key: int) -> None:
        self._link.send(msg.Kill(key, _GRACE_S))
        self._link.flush()

    def _tell_environment(self, user: str) -> int:
        """Sends the monitor the base variables of a program, without the token, and returns their id.

        They are sent before each program, since a monitor that was restarted does not know them.
        """
        passed_on = inherited_variables() if user else os.environ
        inherited = {name: value for name, value in passed_on.items() if name not in _SECRET}
        whole = {**inherited, OWNER: str(self._root), "DEPALMA_HOST": self._host}
        encoded = {os.fsencode(name): os.fsencode(value) for name, value in whole.items()}
        number = _ENVIRONMENT_OF_USERS if user else _ENVIRONMENT
        self._link.send(msg.Environment(number, encoded))
        return number

    def exits(self, ended: list[ProcessExit]) -> None:
        """Wakes the calls of `run` whose programs have exited. Exits of other processes are ignored."""
        for end in ended:
            waiting = self._waiting.get(end.key)
            if waiting is not None and not waiting.done():
                waiting.set_result(end)

    def forget_all(self) -> None:
        """Makes all calls of `run` raise Interrupted, when all processes on this host are being killed."""
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(Interrupted("ended with everything on this host"))
