"""Has the kernel tell when a file changes (inotify), so that nobody needs to look at it all the time."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Iterator
from pathlib import Path

from depalma.agent.monitor.namespaces import call

log = logging.getLogger(__name__)

_WRITTEN, _MOVED, _CREATED, _DELETED = 0x8, 0xC0, 0x100, 0x200


@contextlib.contextmanager
def watching(file: Path, on_change: Callable[[], None]) -> Iterator[bool]:
    """Calls `on_change` when a file changes, and yields whether the inotify watch could be set up.

    That can fail, since an account has few watches. Changes that other machines make in a shared directory are not
    seen.
    """

    def read() -> None:
        if os.fsencode(file.name) + b"\0" in os.read(fd, 65536):
            on_change()

    loop = asyncio.get_running_loop()
    with contextlib.ExitStack() as stack:
        try:
            fd = call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
            stack.callback(os.close, fd)
            call("inotify_add_watch", fd, os.fsencode(file.parent), _WRITTEN | _MOVED | _CREATED | _DELETED)
            loop.add_reader(fd, read)
            stack.callback(loop.remove_reader, fd)
            works = True
        except OSError as error:
            log.debug("%s cannot be watched: %s", file, error)
            works = False
        yield works
