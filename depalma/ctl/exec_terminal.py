"""The user's end of an exec session: stdin, the terminal, signals, stdout and stderr."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import click

from depalma.ctl import failures
from depalma.ctl.failures import Failure
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.ctl.standard_streams import unbuffered
from depalma.model.protocols.terminals import DETACH

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.model.api.views import ExecGranted
    from depalma.model.protocols.exec_sessions import Exited, FromUser

_STDIN, _STDOUT = 0, 1
#: Blocks of input that may wait to be sent; reading pauses then.
_AHEAD = 4
_CTRL_C = b"\x03"
#: A change of the leader takes less, and is not worth a line in the middle of the screen.
_TELL_CUT_AFTER_S = 3.0
#: Undoes what a program that is left running may have set: second screen, mouse, focus, pasting, keys, cursor, colours.
_PLAIN_MODES = b"\x1b[?1047;1000;1002;1003;1004;1006;2004;1l\x1b>\x1b[?25h\x1b[m"
#: The terminal's answers to queries, which must not count as keys. IPython and fish query the cursor at every prompt.
_ANSWERS = re.compile(rb"(\x1b\[[?>\d;]*[RcnIO]|\x1b\][^\x07\x1b]*(\x07|\x1b\\))+")
_BROKEN_PIPE = 141  #: 128 + SIGPIPE, which Windows does not have


class UserLeft(Exception):
    """The user left the exec session; the command is ended. `exit_code` is that of this program."""

    def __init__(self, exit_code: int) -> None:
        super().__init__()
        self.exit_code = exit_code


def at_terminal() -> bool:
    """Returns whether stdin is a terminal from which single keys can be read. On Windows it sends only whole lines."""
    return os.isatty(_STDIN) and find_spec("termios") is not None


class ExecTerminal:
    """Connects an exec session to the standard streams of this process.

    With `attaches`, the session shows the task's own terminal, from which the user may detach. If the task also
    `stays`, the end of the input detaches too. A lost connection is retried for `patience_s`; 0 chooses the time by
    whether the session has a terminal.
    """

    def __init__(
        self, session: CliSession, *, on_tty: bool, patience_s: int = 0, attaches: bool = False, stays: bool = False
    ) -> None:
        from depalma.model.protocols.streams import COMMAND_PATIENCE_S, INTERACTIVE_PATIENCE_S

        self._patience_s = patience_s or (INTERACTIVE_PATIENCE_S if on_tty else COMMAND_PATIENCE_S)
        #: Whether a person works in this session, as in a shell or through ssh. Such a session waits longer for a lost
        #: connection, and gets a watchdog process.
        self._is_personal = self._patience_s > COMMAND_PATIENCE_S
        self._session = session
        self._on_tty = on_tty
        self._raw = on_tty and at_terminal()
        self._attaches = attaches
        self._stays = stays
        #: With a structured format, the output by file descriptor, which is printed as one value at the end.
        self._collected = {1: bytearray(), 2: bytearray()} if session.structured and not on_tty else None
        self._interrupted = False
        #: The timer that tells the user of a lost connection.
        self._cut_notice: asyncio.TimerHandle | None = None

    def run(self, ask: Callable[..., ApiCall[ExecGranted]]) -> int:
        """Asks for a session with `ask`, and returns its command's exit code. Errors: Failure, Rejected, NoLeader.

        If the user leaves the session, this process exits at once.
        """
        try:
            return self._run(ask)
        except BrokenPipeError:
            return _BROKEN_PIPE
        except UserLeft as left:
            with contextlib.suppress(OSError):
                sys.stderr.flush()
            os._exit(left.exit_code)  # a thread may be blocked for ever in writing output

    def _run(self, ask: Callable[..., ApiCall[ExecGranted]]) -> int:
        """Runs the session to its end, and asks for a new one, up to `TRIES` times, if its command has not started."""
        from depalma.client.sessions.resuming import TRIES, ExecNotStarted
        from depalma.ctl.hang_up import watchdog

        for left in reversed(range(TRIES)):
            granted = self._session.run(ask(**self._terminal()))
            if self._raw:
                keys = " (Enter ~d detaches)" if self._attaches else ""
                self._session.narrate(f"task {granted.task} on host {granted.host}{keys}")
            try:
                watched = watchdog(self._session, granted) if self._is_personal else None
                with watched or contextlib.nullcontext(False) as has_watchdog, self._raw_mode():
                    exited = asyncio.run(self._attend(granted, has_watchdog))
                break
            except ExecNotStarted:
                if not left:
                    raise
        return self._exit_code(granted, exited)

    def _exit_code(self, granted: ExecGranted, exited: Exited) -> int:
        """Prints the command's error or collected output, and returns its exit code. Errors: Failure without one."""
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
        """Returns the fields of the request that describe the user's terminal."""
        if not self._on_tty:
            return {}
        rows, columns = _size()
        if self._attaches:
            return {"rows": rows, "columns": columns}
        return {"tty": True, "rows": rows, "columns": columns, "terminal": os.environ.get("TERM", "")[:200]}

    @contextlib.contextmanager
    def _raw_mode(self) -> Iterator[None]:
        """Puts the user's terminal into raw mode, so that every key goes to the task, and restores it afterwards."""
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
            with contextlib.suppress(termios.error, OSError):  # the terminal was closed
                termios.tcsetattr(_STDIN, termios.TCSADRAIN, before)
                if self._attaches and os.isatty(_STDOUT):
                    os.write(_STDOUT, _PLAIN_MODES)

    def _watch_connection(self, is_connected: bool) -> None:
        """Tells the user of a lost connection once it has lasted `_TELL_CUT_AFTER_S`, and then also of its return."""
        loop = asyncio.get_running_loop()
        if not is_connected:
            self._cut_notice = loop.call_later(_TELL_CUT_AFTER_S, self._tell, "reconnecting; Enter ~. gives up")
        elif self._cut_notice is not None:
            self._cut_notice.cancel()
            if self._cut_notice.when() <= loop.time():
                self._tell("connected again")

    def _tell(self, text: str) -> None:
        """Prints a notice on a line of its own in a raw terminal, which needs explicit carriage returns."""
        if self._raw:
            with contextlib.suppress(OSError):
                self._session.narrate(f"\r\n[depalma: {text}]\r")

    async def _attend(self, granted: ExecGranted, has_watchdog: bool) -> Exited:
        """Passes input, signals and output between this process and the session until the command has exited."""
        from depalma.client.sessions.exec_session import converse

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
                session.connections,
                granted,
                self._source(loop, messages),
                sink,
                patience_s=self._patience_s,
                watcher=self._watch_connection,
                outlasts_resets=has_watchdog,
            )
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    def _catch_signals(self, loop: asyncio.AbstractEventLoop, messages: asyncio.Queue[FromUser | UserLeft]) -> None:
        """Turns signals into messages: the first Ctrl-C goes to the command, and a second one, TERM or HUP leaves."""
        from depalma.model.protocols.exec_sessions import Data, Signal, Size

        def interrupt() -> None:
            """Passes the first Ctrl-C to the command.

            A second one leaves, and so does the first if the task outlives us.
            """
            if self._interrupted or self._stays:
                messages.put_nowait(UserLeft(failures.INTERRUPTED))
            else:
                self._interrupted = True
                messages.put_nowait(Data(_STDIN, _CTRL_C) if self._attaches else Signal("INT"))

        if not hasattr(signal, "SIGTTIN"):  # Windows, whose loops take no signal handlers
            signal.signal(signal.SIGINT, lambda *_: loop.call_soon_threadsafe(interrupt))
            return
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)  # In the background, go on without input and do not stop.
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
        from depalma.model.protocols.exec_sessions import Data

        free_blocks = threading.Semaphore(_AHEAD)
        threading.Thread(target=self._read, args=(loop, messages, free_blocks), name="stdin", daemon=True).start()
        while True:
            message = await messages.get()
            if isinstance(message, UserLeft):
                raise message
            yield message
            if isinstance(message, Data):
                free_blocks.release()

    def _end_of_input(self) -> FromUser | UserLeft:
        """Returns what the end of stdin means: leaving, detaching, or the end of the command's input."""
        from depalma.model.protocols.exec_sessions import Data, End

        if self._raw:  # no key ends the input, so the terminal was closed
            return UserLeft(128 + signal.SIGHUP)
        return Data(_STDIN, DETACH) if self._stays else End()

    def _read(
        self,
        loop: asyncio.AbstractEventLoop,
        messages: asyncio.Queue[FromUser | UserLeft],
        free_blocks: threading.Semaphore,
    ) -> None:
        """Reads stdin to its end and queues the blocks. It runs in a thread, because an event loop cannot poll a file.

        `free_blocks` gives backpressure: reading pauses while too many blocks wait to be sent.
        """
        from depalma.model.protocols.exec_sessions import CHUNK_BYTES, Data

        stdin = unbuffered(sys.stdin)
        escape = Escape(detaches=self._attaches) if self._raw else None
        with contextlib.suppress(RuntimeError):  # the loop is closed: the session is over
            while True:
                free_blocks.acquire()
                try:
                    data = stdin.read(CHUNK_BYTES)
                except OSError:  # stdin is closed
                    data = b""
                if not data:
                    loop.call_soon_threadsafe(messages.put_nowait, self._end_of_input())
                    return
                if escape is not None:
                    data, leaves = escape.pass_on(data)
                    if leaves:
                        loop.call_soon_threadsafe(messages.put_nowait, UserLeft(failures.OWN_FAILURE))
                        return
                loop.call_soon_threadsafe(messages.put_nowait, Data(0, data))


class Escape:
    """Finds `~.` at the beginning of a line, as ssh does; `~~` there is one `~`, and `~d` may detach."""

    def __init__(self, *, detaches: bool = False) -> None:
        self._detaches = detaches
        self._at_start = True
        #: Whether a `~` at the beginning of a line is held back until the next key shows what it means.
        self._held = False

    def pass_on(self, data: bytes) -> tuple[bytes, bool]:
        """Filters typed bytes for the escapes `~.` (leave), `~d` (detach) and `~~` at the beginning of a line.

        Returns the bytes to send, and whether the user leaves. A `~` at the end of `data` is held back for the next
        call.
        """
        if _ANSWERS.fullmatch(data):
            return data, False
        out = bytearray()
        for byte in data:
            key = bytes([byte])
            if self._held:
                self._held = False
                if key == b".":
                    return bytes(out), True
                if key == b"d" and self._detaches:
                    return bytes(out) + DETACH, False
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
