"""`exec`: runs a command, or a shell, inside a running task."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import click

from depalma.ctl import failures, ids
from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.failures import Failure
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.ctl.standard_streams import unbuffered

if TYPE_CHECKING:
    from depalma.model.exec_protocol import Exited, FromUser
    from depalma.model.views import ExecGranted

_STDIN, _STDOUT = 0, 1
#: Blocks of input that may wait to be sent; reading pauses then.
_AHEAD = 4
_BROKEN_PIPE = 141  #: 128 + SIGPIPE, which Windows does not have


class UserLeft(Exception):
    """The user left the exec session; the command is ended. `exit_code` is that of this program."""

    def __init__(self, exit_code: int) -> None:
        super().__init__()
        self.exit_code = exit_code


@command(
    "exec",
    context_settings=PASS_THROUGH,
    examples=(
        "depalmactl exec 42                        # a shell in the only task of job 42 that runs",
        "depalmactl exec 42.7 -- nvidia-smi",
        "depalmactl exec 42.7 -- py-spy dump --pid 1234",
        "depalmactl exec -t 42 -- htop",
        "tar c data | depalmactl exec 42 -- tar x",
    ),
)
@click.option(
    "-t/-T",
    "--tty/--no-tty",
    "wants_tty",
    default=None,
    help="Use a terminal, or use none (default: only a shell gets one).",
)
@click.argument("target", type=ids.TARGET, metavar="JOB[.TASK]")
@click.argument("words", nargs=-1, metavar="[-- CMD ARG…]", type=click.UNPROCESSED)
@click.pass_obj
def exec_command(session: CliSession, /, target: ids.Target, words: tuple[str, ...], wants_tty: bool | None) -> None:
    """Run a command or a shell inside a running task.

    It has the task's directory, variables and limits, and it ends when the task ends or you leave. You can leave out
    TASK if only one task of the job is running.

    Without a command you get a shell. If it hangs, press Enter and type ~. to leave. Ctrl-C goes to the command.
    Without a terminal, /bin/sh reads commands from stdin, and a second Ctrl-C leaves.

    The exit code is the command's, or 128+n after signal n. It is 126 or 127 if the command cannot start. It is 125 if
    the task ended, the connection was lost, or Depalma itself failed.
    """
    session.passes_job_code = True
    name, task = target
    wants_tty = False if wants_tty is None and words else wants_tty
    words = words[1:] if words[:1] == ("--",) else words
    sys.exit(run_in_task(session, ids.job_id(session, name), task, words, wants_tty=wants_tty))


def run_in_task(
    session: CliSession,
    job: int,
    task: int | None,
    words: tuple[str, ...],
    wants_tty: bool | None,
    *,
    patience_s: int = 0,
) -> int:
    """Returns the exit code of a command that has our input and output. Exits if the user leaves."""
    at_terminal = os.isatty(_STDIN) and find_spec("termios") is not None  # Windows sends whole lines
    on_tty = at_terminal if wants_tty is None else wants_tty
    exec_terminal = _ExecTerminal(session, patience_s, on_tty=on_tty, raw=on_tty and at_terminal)
    try:
        return exec_terminal.run(job, task, words)
    except BrokenPipeError:
        return _BROKEN_PIPE
    except UserLeft as left:
        sys.stderr.flush()
        os._exit(left.exit_code)  # a thread may be blocked for ever in writing output


class _ExecTerminal:
    """The user's end of an exec session: stdin, the terminal, signals, stdout and stderr."""

    def __init__(self, session: CliSession, patience_s: int, *, on_tty: bool, raw: bool) -> None:
        from depalma.model.stream_protocol import COMMAND_PATIENCE_S, PERSON_PATIENCE_S

        self._patience_s = patience_s or (PERSON_PATIENCE_S if on_tty else COMMAND_PATIENCE_S)
        self._session = session
        self._on_tty = on_tty
        self._raw = raw
        self._collected = {1: bytearray(), 2: bytearray()} if session.structured and not on_tty else None
        self._interrupted = False

    def run(self, job: int, task: int | None, words: tuple[str, ...]) -> int:
        """Returns the exit code. Errors: Failure, Rejected, NoLeader, BrokenPipeError, UserLeft."""
        from depalma.client.exec import ask
        from depalma.client.resuming import TRIES, ExecNotStarted

        for left in reversed(range(TRIES)):
            granted = self._session.run(ask(job, task, words, **self._terminal()))
            if self._raw:
                self._session.narrate(f"task {granted.task} on host {granted.host}")
            try:
                with self._raw_mode():
                    exited = asyncio.run(self._attend(granted))
                break
            except ExecNotStarted:
                if not left:
                    raise
        return self._exit_code(granted, exited)

    def _exit_code(self, granted: ExecGranted, exited: Exited) -> int:
        if exited.exit_code is None:
            if self._raw:
                click.echo(err=True)  # the shell was in the middle of a line
            raise Failure(clean(exited.error), exit_code=failures.OWN_FAILURE, code="visit_ended")
        if exited.error:
            click.echo(f"error: {clean(exited.error)}", err=True)
        if self._collected is not None:
            texts = {name: self._collected[number].decode("utf-8", "replace") for number, name in _NAMES.items()}
            where = {"task": granted.task, "attempt": granted.attempt, "host": granted.host}
            show_value(self._session, {**where, "exit_code": exited.exit_code, **texts}, [], key="task")
        return exited.exit_code

    def _terminal(self) -> dict[str, Any]:
        if not self._on_tty:
            return {}
        rows, columns = _size()
        return {"tty": True, "rows": rows, "columns": columns, "terminal": os.environ.get("TERM", "")[:200]}

    @contextlib.contextmanager
    def _raw_mode(self) -> Iterator[None]:
        """Passes every key to the task; restores the terminal afterwards."""
        if not self._raw:
            yield
            return
        import termios
        import tty

        before = termios.tcgetattr(_STDIN)
        tty.setraw(_STDIN, termios.TCSADRAIN)  # keeps what was typed ahead
        try:
            yield
        finally:
            termios.tcsetattr(_STDIN, termios.TCSADRAIN, before)

    async def _attend(self, granted: ExecGranted) -> Exited:
        from depalma.client.exec_session import converse

        session, loop = self._session, asyncio.get_running_loop()
        messages: asyncio.Queue[FromUser | UserLeft] = asyncio.Queue()
        pool = ThreadPoolExecutor(1, "stdout")
        outputs = {1: unbuffered(sys.stdout), 2: unbuffered(sys.stderr)}
        self._catch_signals(loop, messages)

        async def sink(stream: int, data: bytes) -> None:
            if self._collected is not None:
                self._collected[stream] += data
            else:
                await loop.run_in_executor(pool, outputs[stream].write, data)

        try:
            return await converse(
                session.connections, granted, self._source(loop, messages), sink, patience_s=self._patience_s
            )
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    def _catch_signals(self, loop: asyncio.AbstractEventLoop, messages: asyncio.Queue[FromUser | UserLeft]) -> None:
        from depalma.model.exec_protocol import Signal, Size

        def interrupt() -> None:
            if self._interrupted:
                messages.put_nowait(UserLeft(failures.INTERRUPTED))
            else:
                self._interrupted = True
                messages.put_nowait(Signal("INT"))

        if not hasattr(signal, "SIGTTIN"):  # Windows, whose loops take no signal handlers
            signal.signal(signal.SIGINT, lambda *_: loop.call_soon_threadsafe(interrupt))
            return
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)  # in the background it runs on without input
        loop.add_signal_handler(signal.SIGINT, interrupt)
        for number in (signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, messages.put_nowait, UserLeft(128 + number))
        if self._on_tty:
            loop.add_signal_handler(signal.SIGWINCH, lambda: messages.put_nowait(Size(*_size())))
            messages.put_nowait(Size(*_size()))  # it may have changed since the request

    async def _source(
        self, loop: asyncio.AbstractEventLoop, messages: asyncio.Queue[FromUser | UserLeft]
    ) -> AsyncIterator[FromUser]:
        """Yields the user's input and signals. Errors: UserLeft."""
        from depalma.model.exec_protocol import Data

        free_blocks = threading.Semaphore(_AHEAD)
        threading.Thread(target=self._read, args=(loop, messages, free_blocks), name="stdin", daemon=True).start()
        while True:
            message = await messages.get()
            if isinstance(message, UserLeft):
                raise message
            yield message
            if isinstance(message, Data):
                free_blocks.release()

    def _read(
        self,
        loop: asyncio.AbstractEventLoop,
        messages: asyncio.Queue[FromUser | UserLeft],
        free_blocks: threading.Semaphore,
    ) -> None:
        """Reads stdin to its end, in a thread: no loop can wait for a file."""
        from depalma.model.exec_protocol import CHUNK_BYTES, Data, End

        stdin = unbuffered(sys.stdin)
        escape = Escape() if self._raw else None
        with contextlib.suppress(RuntimeError):  # the loop is closed: the session is over
            while True:
                free_blocks.acquire()
                try:
                    data = stdin.read(CHUNK_BYTES)
                except OSError:  # stdin is closed
                    data = b""
                if not data:
                    loop.call_soon_threadsafe(messages.put_nowait, End())
                    return
                if escape is not None:
                    data, leaves = escape.pass_on(data)
                    if leaves:
                        loop.call_soon_threadsafe(messages.put_nowait, UserLeft(failures.OWN_FAILURE))
                        return
                loop.call_soon_threadsafe(messages.put_nowait, Data(0, data))


class Escape:
    """Finds `~.` at the beginning of a line, as ssh does; `~~` there is one `~`."""

    def __init__(self) -> None:
        self._at_start = True
        self._held = False

    def pass_on(self, data: bytes) -> tuple[bytes, bool]:
        """Returns the bytes to send, and whether the user leaves."""
        out = bytearray()
        for byte in data:
            key = bytes([byte])
            if self._held:
                self._held = False
                if key == b".":
                    return bytes(out), True
                if key != b"~":
                    out += b"~"
            elif self._at_start and key == b"~":
                self._held = True
                continue
            out += key
            self._at_start = key in b"\r\n"
        return bytes(out), False


_NAMES = {1: "stdout", 2: "stderr"}


def _size() -> tuple[int, int]:
    """Returns rows and columns of this terminal."""
    for fd in (_STDIN, _STDOUT):
        with contextlib.suppress(OSError):
            size = os.get_terminal_size(fd)
            if size.lines > 0 and size.columns > 0:
                return size.lines, size.columns
    return 24, 80
