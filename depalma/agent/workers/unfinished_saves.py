"""Completes the save that a function has left unfinished, as far as it can, before its checkpoint is committed.

At its exit, a Python program waits for its threads and flushes its files. The end of a call does neither.
"""

from __future__ import annotations

import contextlib
import gc
import io
import os
from collections.abc import Container
from time import monotonic  # by name: a task may patch the module

from depalma.agent.monitor import process_tree
from depalma.agent.workers import background_work

#: The wait has a limit, because the open file may still be a log, and the thread one that never ends.
_WAIT_S = 60.0
_BUFFERED_FILES = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
_MOST_NAMES = 3


def finish(directory: str) -> str:
    """Waits for threads and flushes files if the directory is being written. Returns a warning of what remains."""
    pid, threads = os.getpid(), background_work.threads()
    # A file that is open for appending is taken for a log.
    if threads and any(not process_tree.is_appending(pid, fd) for fd in _open_files(pid, directory)):
        until_s = monotonic() + _WAIT_S
        while threads and monotonic() < until_s:
            threads = background_work.threads()  # Each look waits for a moment.
    if files := _open_files(pid, directory):
        _flush(files)
    # A flush does not complete a compressed file, or one that a library writes by itself.
    paths = list(files.values())
    for child, _ in process_tree.descendants(pid):
        paths += _open_files(child, directory).values()
    names = sorted({f"the open file {os.path.basename(path)!r}" for path in paths})
    names += threads + background_work.processes() + background_work.programs(background_work.children())
    if not names:
        return ""
    return (
        f"files in the checkpoint directory may be half written: the function has left {', '.join(names[:_MOST_NAMES])}"
        "; let it close its files and wait for its work"
    )


def _open_files(pid: int, directory: str) -> dict[int, str]:
    try:
        return process_tree.open_for_writing(pid, f"{os.path.realpath(directory)}/")
    except OSError:  # The process has just ended, or closed the file.
        return {}


def _flush(descriptors: Container[int]) -> None:
    for found in gc.get_objects():
        # `isinstance` would run the code of proxies, and `fileno` fails for a file that is closed or in memory.
        if issubclass(type(found), _BUFFERED_FILES):
            with contextlib.suppress(OSError, ValueError, AttributeError, RuntimeError):
                if found.fileno() in descriptors:
                    found.flush()
