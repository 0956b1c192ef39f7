"""Finds the program of a process, after it has entered its working directory and opened its files.

The monitor does that itself where it cannot hang; otherwise a process of its own does (`fork_exec.py`). Standard
library only.
"""

from __future__ import annotations

import fcntl
import os
import termios
import time
from collections.abc import Callable
from typing import NamedTuple

from depalma.agent.monitor import attempt_packages
from depalma.agent.monitor.fork_exec import ChildMessages, Program, SpawnError, append_to, enter
from depalma.agent.monitor.messages import SENT_TERMINAL
from depalma.agent.monitor.mounts import MayHang, Mounts
from depalma.agent.monitor.task_limits import with_dropped_variables

_RESOLVED_FOR_S = 2.0


class ProgramRequest(NamedTuple):
    """A process to start, with its program still to be found."""

    argv: list[bytes]
    environment: dict[bytes, bytes]
    cwd: str
    checked: bool  #: a user named the directory
    streams: tuple[int | str, ...]  #: descriptors for 0, 1, 2, …; a text is a file to append to
    terminal: str  #: takes the place of the first three
    limited: Callable[[list[bytes], list[int]], list[bytes]] | None  #: puts a command line (and files) under limits


class ProgramResolver:
    """Finds programs, and remembers for a moment where they were."""

    def __init__(self) -> None:
        self.mounts = Mounts()
        self._resolved: dict[tuple[bytes, bytes], tuple[bytes, float]] = {}

    def forget(self) -> None:
        """Clears the cache of program paths."""
        self._resolved.clear()

    def resolve(self, request: ProgramRequest, opened: list[int], messages: ChildMessages | None) -> Program:
        """Enters the directory, opens the files and finds the program. Errors: OSError, SpawnError; MayHang, before it
        touches anything that may hang."""
        if request.checked:
            self.mounts.check(request.cwd)
        if messages is not None:
            messages.say(f"entering the working directory {request.cwd}")
        enter(request.cwd)
        streams: list[int] = []
        for stream in request.streams:
            if isinstance(stream, str):
                self.mounts.check(os.path.join(request.cwd or "/", stream))
                if messages is not None:
                    messages.say(f"opening {stream}")
                stream = append_to(stream, opened)
            streams.append(stream)
        if request.terminal == SENT_TERMINAL:
            if messages is None:
                raise MayHang(request.terminal)  # `posix_spawn` cannot do the following
            fcntl.ioctl(streams[0], termios.TIOCSCTTY, 0)
        elif request.terminal and messages is not None:
            # The leader of a new session opens it, so that it becomes the controlling terminal.
            streams = [os.open(request.terminal, os.O_RDWR)] * 3
        argv = request.argv
        path = self._find(argv[0], request.environment.get(b"PATH", os.defpath.encode()), request.cwd, messages)
        if request.limited is not None:
            argv = request.limited(with_dropped_variables([path, *argv[1:]], request.environment), streams[1:3])
            path = argv[0]
        environment = {b"PWD": os.getcwdb(), **request.environment}  # A Makefile's `$(PWD)` relies on it.
        return Program(path, argv, environment, streams)

    def _find(self, name: bytes, path: bytes, cwd: str, messages: ChildMessages | None) -> bytes:
        """Returns the file that a shell would run for `name`. Errors: SpawnError, MayHang.

        Results are cached briefly, unless they depend on the working directory or lie among one attempt's packages.
        """
        if b"/" in name:
            shown = os.fsdecode(name)
            self.mounts.check_program(shown if shown[0] == "/" else os.path.join(cwd or "/", shown))
            return name
        known = self._resolved.get((name, path))
        now = time.monotonic()
        if known is not None and now < known[1]:
            self.mounts.check_program(os.fsdecode(known[0]))
            return known[0]
        denied = False
        for directory in path.split(b":"):
            candidate = (directory or b".") + b"/" + name
            self.mounts.check(os.path.join(cwd or "/", os.fsdecode(candidate)))
            if messages is not None:
                messages.say(f"looking for {os.fsdecode(candidate)}")
            if os.path.isfile(candidate):
                if os.access(candidate, os.X_OK):
                    self.mounts.check_program(os.path.join(cwd or "/", os.fsdecode(candidate)))
                    ends_with_attempt = os.fsdecode(directory).endswith(f"{attempt_packages.SUFFIX}/bin")
                    if ends_with_attempt or not directory.startswith(b"/"):
                        return candidate
                    self._resolved[(name, path)] = (candidate, now + _RESOLVED_FOR_S)
                    return candidate
                denied = True
        shown = os.fsdecode(name)
        if denied:
            raise SpawnError(f"{shown}: permission denied", 126)
        raise SpawnError(f"{shown}: command not found", 127)
