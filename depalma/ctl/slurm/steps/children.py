"""Starts the processes of tasks, and learns how they end.

The tasks of a step get the umask and the `ulimit` values of their srun, on whichever node they run.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import resource
import signal
from collections.abc import Coroutine, Mapping, Sequence
from errno import ENOEXEC
from typing import Any, NoReturn

_PR_SET_PDEATHSIG = 1
_NOT_EXECUTABLE, _NOT_FOUND = 126, 127  # as in a shell
#: All signals that a process can handle.
SIGNALS = frozenset(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP})

#: Those on processes and locked memory are left out, since they follow from the size of each host.
_PASSED_ON = ("RLIMIT_STACK", "RLIMIT_NOFILE", "RLIMIT_CORE", "RLIMIT_FSIZE", "RLIMIT_AS", "RLIMIT_CPU")


class _QuietLoop(asyncio.SelectorEventLoop):
    """asyncio closes the socket that signals write to before its handlers go. A signal in between prints an error."""

    def close(self) -> None:
        signal.set_wakeup_fd(-1)
        super().close()


def run_with_children[T](main: Coroutine[Any, Any, T]) -> T:
    """Does what `asyncio.run` does, for a process whose children may end at any moment."""
    with asyncio.Runner(loop_factory=_QuietLoop) as runner:
        return runner.run(main)


class Children:
    """The tasks that this process has started. They do not outlive it."""

    def __init__(self) -> None:
        self._running: dict[int, asyncio.Future[int]] = {}
        self._prctl = ctypes.CDLL(None).prctl
        asyncio.get_running_loop().add_signal_handler(signal.SIGCHLD, self._reap)

    def start(
        self,
        argv: Sequence[str],
        environ: Mapping[str, str],
        directory: str,
        streams: Sequence[int],
        limits: Mapping[str, int],
    ) -> tuple[int, asyncio.Future[int]]:
        """Starts a task, and returns its pid and a future of its exit code.

        `streams` are the file descriptors of stdin, stdout and stderr, followed by others that the task inherits.
        """
        # Until its exec, a signal to the child would run our handlers. `subprocess` could not set SLURM_TASK_PID.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        try:
            pid = os.fork()
            if pid == 0:
                self._become(argv, environ, directory, streams, limits)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        self._running[pid] = asyncio.get_running_loop().create_future()
        return pid, self._running[pid]

    def signal(self, pid: int, number: int, *, with_group: bool = True) -> None:
        """Signals a task, unless it has ended."""
        if pid in self._running:
            with contextlib.suppress(PermissionError):  # `sudo` has made it another user's
                os.kill(-pid if with_group and os.getpgid(pid) == pid else pid, number)

    def _reap(self) -> None:
        """Collects the tasks that have exited, after a SIGCHLD, and resolves the futures of their exit codes."""
        for pid in list(self._running):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended and not (future := self._running.pop(pid)).cancelled():
                future.set_result(os.waitstatus_to_exitcode(status))

    def _become(
        self,
        argv: Sequence[str],
        environ: Mapping[str, str],
        directory: str,
        streams: Sequence[int],
        limits: Mapping[str, int],
    ) -> NoReturn:
        """Runs in the forked child: resets what the task must not inherit from this process, and executes its program.

        The kernel kills the task when this process dies. If the program cannot start, the child exits with 126 or 127.
        """
        exit_code = _NOT_EXECUTABLE
        try:
            self._prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            if not os.isatty(0):  # at a terminal it has to stay in the foreground
                os.setpgid(0, 0)
            for target, descriptor in enumerate(streams[:3]):
                os.dup2(descriptor, target)
            for descriptor in streams[3:]:
                os.set_inheritable(descriptor, True)
            _adopt_limits(limits)
            for number in SIGNALS:
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            try:
                os.chdir(directory)
            except OSError as error:
                _complain(environ, f"{directory}: {error.strerror}; start srun in a directory that all nodes have")
                os._exit(1)
            _execute(argv, {**environ, "SLURM_TASK_PID": str(os.getpid())})
        except OSError as error:
            exit_code = _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE
            _complain(environ, f"{argv[0]}: {error.strerror}")
        finally:
            os._exit(exit_code)


def _execute(argv: Sequence[str], environ: Mapping[str, str]) -> NoReturn:
    """Executes a program from PATH or else from the working directory. A script without `#!` is run by a shell."""
    paths = [] if "/" in argv[0] else [os.path.join(entry, argv[0]) for entry in os.get_exec_path(environ)]
    program = next((path for path in paths if os.path.isfile(path) and os.access(path, os.X_OK)), argv[0])
    try:
        os.execve(program, list(argv), environ)
    except OSError as error:
        if error.errno != ENOEXEC:
            raise
    try:  # It is a script without #!.
        os.execvpe("bash", ["bash", program, *argv[1:]], environ)
    except FileNotFoundError:
        os.execve("/bin/sh", ["sh", program, *argv[1:]], environ)


def _complain(environ: Mapping[str, str], message: str) -> None:
    """Writes an error in srun's form to descriptor 2. In the forked child, that is the task's own stderr."""
    os.write(2, os.fsencode(f"srun: error: {environ.get('DEPALMA_HOST')}: {message}\n"))


def own_limits() -> dict[str, int]:
    """Returns the umask and the soft limits, by name."""
    mask = os.umask(0o077)  # It cannot be read without setting it.
    os.umask(mask)
    return {"umask": mask} | {name: resource.getrlimit(getattr(resource, name))[0] for name in _PASSED_ON}


def _adopt_limits(limits: Mapping[str, int]) -> None:
    """Sets what `own_limits` has returned elsewhere, as far as this host's hard limits allow."""
    os.umask(limits["umask"])
    for name in _PASSED_ON:
        number = getattr(resource, name)
        try:
            resource.setrlimit(number, (limits[name], resource.getrlimit(number)[1]))
        except ValueError:
            _raise_to_hard_limit(number)


def raise_file_limit() -> None:
    """Makes room for several descriptors for each task."""
    _raise_to_hard_limit(resource.RLIMIT_NOFILE)


def _raise_to_hard_limit(number: int) -> None:
    _, hard = resource.getrlimit(number)
    with contextlib.suppress(ValueError):  # a hard limit above what the kernel allows
        resource.setrlimit(number, (hard, hard))
