"""Tells the leader whether a user's tasks would find a caller's directory on this host."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from pathlib import Path

from depalma.agent.host_commands import HostCommands, Interrupted
from depalma.agent.monitor import same_directory
from depalma.agent.sandboxes.task_directories import TaskDirectories
from depalma.model.data.submit_directory import ANSWER_S
from depalma.model.protocols.agents import Answer, AskDirectory, DirectoryAnswer

#: A program may make one executor after the other, and each asks all hosts.
_REMEMBERED_S = 10.0


class SharedDirectories:
    """Has a process in the user's sandbox look, since only that has the tasks' view and rights, and may hang."""

    def __init__(self, commands: HostCommands, directories: TaskDirectories, send: Callable[[Answer], None]) -> None:
        self._commands = commands
        self._directories = directories
        self._send = send
        #: by user, path and inode: the answer, and until when it holds
        self._known: dict[tuple[str, str, int], tuple[bool, float]] = {}

    async def answer(self, ask: AskDirectory) -> None:
        """Answers from a recent look, or else looks."""
        now_s, key = time.monotonic(), (ask.user, ask.directory.path, ask.directory.inode)
        self._known = {each: known for each, known in self._known.items() if known[1] > now_s}
        is_shared = self._known[key][0] if key in self._known else await self._look(ask)
        if is_shared is not None:
            self._known.setdefault(key, (is_shared, now_s + _REMEMBERED_S))
        self._send(DirectoryAnswer(ask.request, is_shared))

    async def _look(self, ask: AskDirectory) -> bool | None:
        """Returns whether the directory is shared; None if no process could start, or if it hangs."""
        argv = [sys.executable, "-I", "-S", same_directory.__file__, ask.directory.path, ask.directory.identity]
        try:
            self._directories.prepare(ask.user)
            async with asyncio.timeout(ANSWER_S):
                done = await self._commands.run(argv, None, cwd=Path("/"), variables={}, user=ask.user)
        except (OSError, Interrupted):  # TimeoutError too
            return None
        return {0: True, 1: False}.get(done.exit_code)
