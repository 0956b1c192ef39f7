"""Stamps the paths that sealed tasks read in place: for the leader's keys, and when an attempt starts and ends."""

from __future__ import annotations

import asyncio
import contextlib
import marshal
import os
import secrets
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec

from depalma.agent.directory.untrusted_files import open_regular
from depalma.agent.host_commands import HostCommands, Interrupted
from depalma.agent.sandboxes.task_directories import TaskDirectories
from depalma.agent.seals import stamping
from depalma.model.protocols.agents import Answer, AskStamps, StampsAnswer
from depalma.model.submission.reads import NO_STAMP, STAMP_WITHIN_S, ReadPath, stamp_of

_AGAIN_S = 1.0
#: A look is recent for this long, and for twice as long as it has taken.
_RECENT_S = 2.0
_MOST_ANSWER_BYTES = 256 << 20
_Hash = Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{128})?$")]
_decode = msgspec.json.Decoder(list[tuple[_Hash, _Hash, list[bytes]] | None]).decode


class Found(NamedTuple):
    """What a host has found at a path."""

    stamp: bytes
    link_targets: list[str]  #: the paths elsewhere that links lead to, which count too


Stamps = dict[ReadPath, Found]


class _Look:
    """The paths that attempts of one job wait for. One process stamps them all."""

    def __init__(self) -> None:
        self.paths: set[ReadPath] = set()
        self.found: asyncio.Task[Stamps]


class Stamper:
    """Runs `stamping.py`."""

    def __init__(self, commands: HostCommands, directories: TaskDirectories, send: Callable[[Answer], None]) -> None:
        self._commands = commands
        self._directories = directories
        self._send = send
        self._next: dict[int, _Look] = {}  #: by job: the look that has not begun yet
        self._last: dict[int, _Look] = {}  #: by job: the newest look that has not ended
        self._recent: dict[int, tuple[Stamps, float]] = {}  #: by job: the last that has, and until when it is recent

    async def answer(self, ask: AskStamps) -> None:
        """Answers the leader."""
        try:
            found = await self._stamp(ask.paths, ask.user, is_for_key=True)
        except (OSError, ValueError, Interrupted):
            found = {}
        self._send(StampsAnswer(ask.request, b"".join(one.stamp for one in found.values())))

    async def look(self, paths: Sequence[ReadPath], job: int, user: str, *, may_be_recent: bool) -> Stamps:
        """Returns the stamps of some paths of a job, now or at a recent look. Errors: OSError, ValueError."""
        now_s = time.monotonic()
        self._recent = {each: known for each, known in self._recent.items() if known[1] > now_s}
        recent = self._recent[job][0] if may_be_recent and job in self._recent else {}
        if not (wanted := {one for one in paths if one not in recent}):
            return recent
        # Only a look that begins after this call can tell. All calls during a long one share the next.
        look = self._next.get(job)
        if look is None:
            look = self._next[job] = _Look()
            look.found = asyncio.create_task(self._after(self._last.get(job), look, job, user))
            self._last[job] = look
        look.paths |= wanted
        return recent | await asyncio.shield(look.found)

    async def _after(self, earlier: _Look | None, look: _Look, job: int, user: str) -> Stamps:
        """Takes a look once the job's earlier one has ended. Errors: OSError, ValueError."""
        try:
            if earlier is not None:
                await asyncio.wait([earlier.found])
            del self._next[job]
            while True:
                began_s = time.monotonic()
                with contextlib.suppress(Interrupted):
                    found = await self._stamp(look.paths, user, is_for_key=False)
                    self._recent[job] = found, time.monotonic() + _RECENT_S + 2 * (time.monotonic() - began_s)
                    return found
                await asyncio.sleep(_AGAIN_S)  # A task may outlast an outage, during which no process starts.
        finally:
            if self._last[job] is look:
                del self._last[job]

    async def _stamp(self, paths: Iterable[ReadPath], user: str, *, is_for_key: bool) -> Stamps:
        """Returns the stamp of each path. Errors: OSError, ValueError, Interrupted."""
        paths, directory, name = list(paths), self._directories.prepare(user), f"{secrets.token_hex(8)}.stamps"
        question, answer = directory.given / name, directory.spool / name
        argv = [sys.executable, "-I", "-S", stamping.__file__, str(question), f"{directory.path}/spool/{name}"]
        try:
            # A file server is asked about each of a Python's many files only for a key, and not for each task.
            question.write_bytes(marshal.dumps([(*one, is_for_key or not one.is_python) for one in paths]))
            async with asyncio.timeout(STAMP_WITHIN_S):
                done = await self._commands.run(argv, None, cwd=Path("/"), variables={}, user=user)
            if done.exit_code:
                raise OSError(done.reason)
            with open_regular(answer) as file:
                return dict(zip(paths, map(_found, _decode(file.read(_MOST_ANSWER_BYTES))), strict=True))
        except TimeoutError:
            raise OSError(f"there was no answer within {STAMP_WITHIN_S / 60:g} minutes") from None
        finally:
            question.unlink(missing_ok=True)
            answer.unlink(missing_ok=True)


def _found(answer: tuple[str, str, list[bytes]] | None) -> Found:
    if answer is None:
        return Found(NO_STAMP, [])
    files, names, targets = answer
    return Found(stamp_of(bytes.fromhex(files), bytes.fromhex(names)), list(map(os.fsdecode, targets)))
