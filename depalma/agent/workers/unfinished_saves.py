"""Completes the save that a function has left unfinished, as far as it can, before its checkpoint is committed.

At its exit, a Python program waits for its threads and flushes its files. The end of a call does neither.
"""

from __future__ import annotations

import contextlib
import gc
import io
import os
import signal
import traceback
from collections.abc import Callable, Container, Mapping
from time import monotonic  # by name: a task may patch the module
from types import CodeType, FrameType, NoneType
from typing import TYPE_CHECKING

from depalma.agent.monitor import process_tree
from depalma.agent.workers import background_work, finalizers

if TYPE_CHECKING:
    from threading import ExceptHookArgs

#: The wait has a limit, because the open file may still be a log, and the thread one that never ends.
_WAIT_S = 60.0
#: Threads that write nothing for so long are given up, well within the default grace time.
_QUIET_S = 2.0
_BUFFERED_FILES = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
_MOST_NAMES = 3
#: Reading a large map whole would use up the time to save, so a look reads only so many blocks of all maps together.
_SAMPLED_BLOCKS, _BLOCK_BYTES = 256, 64 << 10
_NAMES_OF_NUMBER = ("sig", "signo", "signum", "signal", "sig_num", "signal_num", "signal_number")
_CO_VARARGS = 4  # = inspect.CO_VARARGS, which would cost an import
_EVENT_LOOPS = ("asyncio", "uvloop", "trio", "gevent", "eventlet", "twisted")


class FailedThreads:
    """Notes the threads that an exception ends, which Python only prints. Any of them may have been saving."""

    def __init__(self) -> None:
        import threading  # Most workers do without it.

        self.names: list[str] = []
        self._former_hook, threading.excepthook = threading.excepthook, self._note

    def _note(self, failure: ExceptHookArgs) -> None:
        if failure.exc_type is not SystemExit:
            self.names.append(f"a thread that has failed with {failure.exc_type.__name__}")
        self._former_hook(failure)

    def close(self) -> None:
        """Puts the former hook back, unless the task has set one of its own."""
        import threading

        if threading.excepthook == self._note:
            threading.excepthook = self._former_hook


def finish(directory: str, free_objects: Callable[[], list[str]], failed_threads: FailedThreads) -> str:
    """Waits for writing threads, runs finalizers and flushes files. Returns a warning of what remains."""
    pid, threads = os.getpid(), _await_writing_threads(directory)
    names = [*failed_threads.names[:1], *finalizers.failures_during(free_objects)]
    if files := _open_files(pid, directory):
        _flush(files)
    # A flush does not complete a compressed file, or one that a library writes by itself.
    paths = list(files.values())
    for child, _ in process_tree.descendants(pid):
        paths += _open_files(child, directory).values()
    names += sorted({f"the open file {os.path.basename(path)!r}" for path in paths})
    names += threads + background_work.processes() + background_work.programs(background_work.children())
    if not names:
        return ""
    return (
        f"files in the checkpoint directory may be half written: the function has left {', '.join(names[:_MOST_NAMES])}"
        "; let it close its files and wait for its work"
    )


def may_have_interrupted_save(exit_request: BaseException) -> bool:
    """Returns whether a SystemExit has replaced another exception, or was raised in a signal handler or an event loop.

    A handler is known by its code if it is still installed, and otherwise by its argument: the interrupted frame. An
    event loop calls handlers later, and any of its tasks can end it while another one is saving.
    """
    if exit_request.__context__ is not None:
        return True
    handlers = map(signal.getsignal, signal.valid_signals())
    installed = [getattr(handler, "__code__", None) for handler in handlers]
    # The first frame has caught the exception. A copy of its variables would keep the call's objects alive.
    _, *frames = (frame for frame, _ in traceback.walk_tb(exit_request.__traceback__))
    return any(one.f_code in installed or _is_of_event_loop(one) or _has_arguments_of_handler(one) for one in frames)


def _is_of_event_loop(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).partition(".")[0] in _EVENT_LOOPS


def _has_arguments_of_handler(frame: FrameType) -> bool:
    code, variables = frame.f_code, frame.f_locals
    if _has_parameters_of_handler(code, variables):
        return True
    values = list(variables.values())
    values += [value[-1] for value in values if type(value) is tuple and value]  # as in `lambda *_: sys.exit(0)`
    return frame.f_back is not None and any(value is frame.f_back for value in values)


def _has_parameters_of_handler(code: CodeType, variables: Mapping[str, object]) -> bool:
    """Guesses by their names, since a handler may delete the arguments that it ignores, or reuse their variables."""
    if code.co_flags & _CO_VARARGS and code.co_varnames[code.co_argcount + code.co_kwonlyargcount] not in variables:
        return True
    if code.co_argcount < 2:
        return False
    number, frame = code.co_varnames[code.co_argcount - 2 : code.co_argcount]
    has_number = _plain(number) in _NAMES_OF_NUMBER and type(variables.get(number)) in (int, signal.Signals, NoneType)
    has_frame = _plain(frame) == "frame" and type(variables.get(frame)) in (FrameType, NoneType)
    return has_number or has_frame


def _plain(parameter: str) -> str:
    """Returns a parameter's name without the marks that say it is not used."""
    return parameter.removeprefix("unused").strip("_")


def _await_writing_threads(directory: str) -> list[str]:
    """Waits for busy threads as long as open files in the directory change. Returns those that are still busy."""
    threads = background_work.threads()
    if not (threads and (marks := _marks_of_change(directory))):
        return threads
    began_s = changed_s = monotonic()
    while threads and monotonic() < min(began_s + _WAIT_S, changed_s + _QUIET_S):
        threads = background_work.threads()  # Each look waits for a moment.
        if (latest := _marks_of_change(directory)) != marks:
            marks, changed_s = latest, monotonic()
    return threads


def _marks_of_change(directory: str) -> dict[str, int]:
    """Returns a number that changes with each file that is open for writing, except for logs, which are appended to.

    That is its time, plus a checksum if it is mapped, since writes through a map may leave the time alone.
    """
    pid, marks = os.getpid(), {}
    maps = os.fsdecode(process_tree.read(f"/proc/{pid}/maps"))
    files = {path: fd for fd, path in _open_files(pid, directory).items() if not process_tree.is_appending(pid, fd)}
    mapped = {path for path in files if f" {path}\n" in maps}
    for path, fd in files.items():
        with contextlib.suppress(OSError):  # A thread has just closed it.
            marks[path] = os.fstat(fd).st_mtime_ns
            if path in mapped:
                marks[path] += _checksum(fd, blocks=max(_SAMPLED_BLOCKS // len(mapped), 1))
    return marks


def _checksum(fd: int, blocks: int) -> int:
    """Returns a checksum of up to so many blocks, which are spread evenly over a file."""
    import zlib

    checksum, size_bytes = 0, os.fstat(fd).st_size
    for offset in range(0, size_bytes, max(size_bytes // blocks, _BLOCK_BYTES)):
        checksum = zlib.crc32(os.pread(fd, _BLOCK_BYTES, offset), checksum)
    return checksum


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
