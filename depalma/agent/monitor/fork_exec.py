"""Starts a process by a fork of the monitor, where `posix_spawn` could make the monitor hang (`mounts.py`).

The working directory, an output file, the search for the program and the program itself may be on a file system that
does not answer. Then the child hangs, which is the process of the task already: it has a time limit, can be cancelled,
and is killed when the lease expires. All others are started by `posix_spawn`, which costs a quarter as much, but which
the monitor waits for.

If the monitor dies the kernel kills the child (PR_SET_PDEATHSIG), so that no task is left that nobody knows of.
Standard library only.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import resource
import signal
from collections.abc import Callable, Iterator
from typing import NamedTuple, NoReturn

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.namespaces import call

#: Signals that Python ignores for itself and that a command must see with their usual meaning.
RESET = sorted(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP})
#: The name of such a process until it has become the program.
NAME = "depalma-enter"
_PR_SET_PDEATHSIG, _PR_SET_NAME = 1, 15
_LIBC = ctypes.CDLL(None, use_errno=True)
_MFD_CLOEXEC = 1
_FIRST_FREE = 10
#: So many descriptors are never given to tasks: looking at processes and killing them needs some.
_SPARE_DESCRIPTORS = 16
_MESSAGE_BYTES = 8192


class SpawnError(Exception):
    """The process could not be started. `exit_code` is what a shell would answer: 127 not found, 126 otherwise."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class Program(NamedTuple):
    """The program that a process becomes."""

    path: bytes
    argv: list[bytes]
    environment: dict[bytes, bytes]
    descriptors: list[int]  #: its numbers 0, 1, 2, …


def not_started(name: bytes, error: OSError) -> SpawnError:
    """Returns the error for a program that the kernel did not start."""
    shown = os.fsdecode(name)
    if error.errno == errno.ENOENT:
        return SpawnError(f"{shown}: command not found, or its interpreter is missing", 127)
    if error.errno == errno.ENOEXEC:
        return SpawnError(f"{shown}: not a program, and it has no #! line", 126)
    return SpawnError(f"{shown}: {error.strerror}", 126)


def leave_spare(fd: int, name: str) -> None:
    """Keeps the last descriptors below the limit free, since the monitor needs them to find and kill processes.

    If the new `fd` is one of them, the soft limit is raised, or else `fd` is closed. Errors: OSError (EMFILE).
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if fd < soft - _SPARE_DESCRIPTORS:
        return
    if soft < hard:  # raised only when it has to be, because tasks inherit it
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(2 * soft, hard), hard))
        return
    os.close(fd)
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), name)


def memory_file(name: bytes) -> int:
    """Returns the descriptor of a new file in memory; not every Python has `os.memfd_create`. Errors: OSError."""
    return call("memfd_create", name, _MFD_CLOEXEC)


class ChildMessages:
    """Tells the monitor what a child does before it becomes its program, or why it failed. It is a file in memory."""

    def __init__(self) -> None:
        self._fd = memory_file(b"messages")
        leave_spare(self._fd, "messages")

    def say(self, text: str, exit_code: int = 0) -> None:
        """Replaces the message about the child's current step. With an exit code, it says why the child failed."""
        data = b"%d " % exit_code + text.encode(errors="surrogateescape")[:_MESSAGE_BYTES]
        os.ftruncate(self._fd, 1)
        os.pwrite(self._fd, data, 1)

    @property
    def in_submit_dir(self) -> bool:
        """Whether the child runs where its job was submitted: the byte before the message."""
        return os.pread(self._fd, 1, 0) == b"\1"

    @in_submit_dir.setter
    def in_submit_dir(self, value: bool) -> None:
        os.pwrite(self._fd, bytes([value]), 0)

    def failure(self) -> str:
        """Returns why the program could not be started; empty if it was, or if that is not known yet."""
        code, _, text = self._read().partition(" ")
        return text if code != "0" else ""

    def doing(self, pid: int) -> str:
        """Returns the last step that an unreaped child has announced; empty once it has executed its program."""
        return self._read().partition(" ")[2] if process_tree.name(pid) == NAME else ""

    def _read(self) -> str:
        return os.pread(self._fd, _MESSAGE_BYTES + 100, 1).decode(errors="surrogateescape")

    def keep_only(self, descriptors: list[int]) -> list[int]:
        """Closes all descriptors but these and the standard ones. Returns the new numbers of the given ones.

        The lock of the agent's directory is among those that are closed: a process that hangs must not keep it.
        """
        kept = [fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, _FIRST_FREE) for fd in (self._fd, *descriptors)]
        for fd in [int(name) for name in os.listdir("/proc/self/fd")]:
            if fd > 2 and fd not in kept:
                try:
                    os.close(fd)
                except OSError:
                    continue  # the one that the listing used
        self._fd, *rest = kept
        return rest

    def close(self) -> None:
        os.close(self._fd)


def fork(prepare: Callable[[ChildMessages, list[int]], Program], descriptors: list[int]) -> tuple[int, ChildMessages]:
    """Forks a child in a new session, and returns its process id and its messages.

    The child calls `prepare` with the new numbers of the descriptors, and executes the program that this returns.
    Errors: OSError.
    """
    messages = ChildMessages()
    parent = os.getpid()
    try:
        pid = os.fork()
    except OSError:
        messages.close()
        raise
    if pid == 0:
        _become(prepare, descriptors, messages, parent)
    return pid, messages


def _become(
    prepare: Callable[[ChildMessages, list[int]], Program], descriptors: list[int], messages: ChildMessages, parent: int
) -> NoReturn:
    """Runs in the forked child: resets signals and descriptors and executes the program, or reports why it cannot."""
    code = 126
    try:
        _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        os.setsid()  # Only now, since a crowd may have a new session stopped at once.
        _LIBC.prctl(_PR_SET_NAME, NAME.encode(), 0, 0, 0)
        if os.getppid() != parent:
            os._exit(code)  # the monitor died before the prctl
        signal.set_wakeup_fd(-1)
        for unusual in RESET:
            signal.signal(unusual, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        program = prepare(messages, messages.keep_only(descriptors))
        for number, fd in enumerate(program.descriptors):
            os.dup2(fd, number)  # all of them are higher: see `keep_only`
        messages.say(f"starting {os.fsdecode(program.argv[0])}")
        try:
            os.execve(program.path, program.argv, program.environment)
        except OSError as error:
            raise not_started(program.argv[0], error) from error
    except SpawnError as error:
        code = error.exit_code
        messages.say(str(error), code)
    except BaseException as error:
        messages.say(f"the command cannot be started: {error!r}", code)
    finally:
        os._exit(code)


@contextlib.contextmanager
def told() -> Iterator[None]:
    """Turns errors of starting a process into a SpawnError with a message for the user."""
    try:
        yield
    except OSError as error:
        where = error.filename or ""
        where = os.fsdecode(where) if isinstance(where, bytes) else str(where)
        raise SpawnError(f"{where}: {error.strerror}", 126) from error
    except (ValueError, TypeError, LookupError) as error:  # a zero byte, an empty command, and the like
        raise SpawnError(f"the command cannot be started: {error}", 126) from error


@contextlib.contextmanager
def closed(handles: list[int]) -> Iterator[None]:
    """Closes the descriptors that are in the list when the block ends, including those added within the block."""
    try:
        yield
    finally:
        for handle in handles:
            os.close(handle)


def append_to(path: str, opened: list[int]) -> int:
    """Opens or creates a file for appending. Returns the descriptor, and adds it to `opened` to be closed later."""
    # Without O_NONBLOCK, opening a FIFO that nobody reads would block.
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOCTTY | os.O_NONBLOCK
    opened.append(os.open(path, flags, 0o644))
    os.set_blocking(opened[-1], True)
    return opened[-1]


def enter(cwd: str) -> None:
    """Makes `cwd` the working directory, which the child inherits. Errors: SpawnError that names it."""
    try:
        os.chdir(cwd or "/")
    except OSError as error:
        raise SpawnError(f"working directory {cwd}: {error.strerror}", 126) from error
