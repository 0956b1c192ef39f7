"""Runs the shell or the command of an SSH session, with pipes or on a terminal."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import termios
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from io import FileIO
from pathlib import Path

import asyncssh

from depalma.model.attempts.shell_variables import DEFINE_EXEC, EXEC

CHUNK_BYTES = 256 * 1024
_CANNOT_START = 126
_LARGEST_SIDE = 0xFFFF
_LOOK_S = 0.2
_LEFT_BEHIND = "processes in the background end with this connection; use `depalmactl run --detach` to keep one"
_CLOSED_OUTPUT_S = 10.0
_CLOSED_OUTPUT = "the command has closed its output, but whoever reads that sees its end only when the command exits"
#: The leader of a new session opens the terminal, so that it becomes the controlling one.
_ON_TERMINAL = ("/bin/sh", "-c", f'exec <>"$0" >&0 2>&0; {DEFINE_EXEC}; {EXEC} "$@"')
_SIGNAL_NAMES = {each.value: each.name.removeprefix("SIG") for each in signal.Signals}

Session = asyncssh.SSHServerProcess[bytes]
#: The kernel's flag of a process that has begun to exit. It closes its pipes only after setting it.
_EXITING = 0x4
_INPUT, _OUTPUT, _LOCAL, _KEYS = 0, 1, 3, 6
#: Names by their numbers in the protocol. Speed and parity are left out: they mean something only on a serial line.
_NAMES = {
    _KEYS: (1, "VINTR VQUIT VERASE VKILL VEOF VEOL VEOL2 VSTART VSTOP VSUSP VDSUSP VREPRINT VWERASE VLNEXT VFLUSH "
               "VSWTCH VSTATUS VDISCARD"),
    _INPUT: (30, "IGNPAR PARMRK INPCK ISTRIP INLCR IGNCR ICRNL IUCLC IXON IXANY IXOFF IMAXBEL IUTF8"),
    _LOCAL: (50, "ISIG ICANON XCASE ECHO ECHOE ECHOK ECHONL NOFLSH TOSTOP IEXTEN ECHOCTL ECHOKE PENDIN"),
    _OUTPUT: (70, "OPOST OLCUC ONLCR OCRNL ONOCR ONLRET"),
}  # fmt: skip
#: Linux has it, and Python's `termios` does not.
_UNNAMED = {"IUTF8": 0o40000}
_NO_KEY = 255


async def run_session(session: Session) -> None:
    """Runs a session. If the client closes it early, a terminal is hung up, but a command with pipes goes on."""
    running = asyncio.create_task(_run(session))
    await session.channel.wait_closed()
    if session.term_type is None:
        await running
    else:
        running.cancel()


async def _run(session: Session) -> None:
    """Runs an SSH session's shell or command, warns of processes that it leaves, and sends its exit status."""
    shell = _shell()
    # No login shell: /etc/profile would replace the task's PATH.
    argv = [shell, "-c", session.command] if session.command else [shell]
    variables = {**os.environ, **session.env, "SHELL": shell}
    try:
        if session.subsystem:
            raise ValueError(f"there is no subsystem {session.subsystem!r}")
        child = await (_with_pipes if session.term_type is None else _on_terminal)(session, argv, variables)
    except (OSError, ValueError) as error:
        if session.is_closing():
            return
        session.stderr.write(f"the command cannot be started: {error}\r\n".encode(errors="replace"))
        session.exit(_CANNOT_START)
        return
    if _is_any_alive(child.pid):
        _warn(session, _LEFT_BEHIND)
    if (code := await child.wait()) >= 0:
        session.exit(code)
    else:
        session.exit_with_signal(_SIGNAL_NAMES.get(-code, "SIG@openssh.com"))


def _warn(session: Session, text: str) -> None:
    with suppress(BrokenPipeError):  # The client has closed the session.
        session.stderr.write(f"warning: {text}\r\n".encode())


def _shell() -> str:
    wanted = os.environ.get("SHELL", "")
    usable = shutil.which(wanted) if os.path.basename(wanted) not in ("nologin", "false") else None
    return usable or shutil.which("bash") or "/bin/sh"


async def _with_pipes(session: Session, argv: list[str], variables: dict[str, str]) -> asyncio.subprocess.Process:
    """Runs a command with pipes that are copied to and from the SSH session, and returns its ended process."""
    with ExitStack() as files:
        (its_in, stdin), (stdout, its_out), (stderr, its_err) = _pipe(files), _pipe(files), _pipe(files)
        with its_in, its_out, its_err:
            child = await asyncio.create_subprocess_exec(
                *argv, stdin=its_in, stdout=its_out, stderr=its_err, env=variables, start_new_session=True
            )
        async with asyncio.TaskGroup() as copies:
            feeding = copies.create_task(_feed(session, stdin, child))
            await asyncio.gather(_send_output(stdout, session), _send_errors(stderr, session))
            # No EOF is sent before the exit status. ssh would answer by closing the channel once its own input has
            # ended, and asyncssh confirms that at once: the status would be lost, and with it any unread input.
            warning = copies.create_task(_warn_of_closed_output(session))
            await child.wait()
            warning.cancel()
            feeding.cancel()
        return child


async def _warn_of_closed_output(session: Session) -> None:
    """Warns if a command without output goes on, since it and the reader of its output may wait for each other."""
    await asyncio.sleep(_CLOSED_OUTPUT_S)
    if not session.stdin.at_eof():
        _warn(session, _CLOSED_OUTPUT)


def _pipe(files: ExitStack) -> tuple[FileIO, FileIO]:
    reading, writing = os.pipe()
    return files.enter_context(FileIO(reading)), files.enter_context(FileIO(writing, "w"))


async def _on_terminal(session: Session, argv: list[str], variables: dict[str, str]) -> asyncio.subprocess.Process:
    """Runs a command on a new pseudo-terminal that is copied to and from the session. Returns its ended process."""
    near, far = os.openpty()
    with FileIO(near, "r+") as terminal, FileIO(far):
        _resize(terminal, session)
        _set_modes(far, session.term_modes)
        name = os.ttyname(far)
        variables |= {"TERM": session.term_type or "dumb", "SSH_TTY": name}
        child = await asyncio.create_subprocess_exec(
            *_ON_TERMINAL, name, *argv, stdin=far, stdout=far, stderr=far, env=variables, start_new_session=True
        )
        async with asyncio.TaskGroup() as copies:
            feeding = copies.create_task(_feed(session, terminal, child))
            sending = copies.create_task(_send(terminal, session.stdout))
            await child.wait()
            feeding.cancel()
            sending.cancel()
        session.stdout.write(_rest_of(terminal))
        return child


def _rest_of(terminal: FileIO) -> bytes:
    """Returns what is left to read, without waiting for background processes, which may write for ever."""
    os.set_blocking(terminal.fileno(), False)
    rest = b""
    while len(rest) < CHUNK_BYTES and (data := terminal.read(CHUNK_BYTES)):
        rest += data
    return rest


def _resize(terminal: FileIO, session: Session) -> None:
    columns, rows, _, _ = session.term_size
    termios.tcsetwinsize(terminal, (min(rows, _LARGEST_SIDE), min(columns, _LARGEST_SIDE)))


async def _send_output(pipe: FileIO, session: Session) -> None:
    """Copies standard output. Once the client has left, its writers get SIGPIPE, as with sshd."""
    with pipe:
        await _send(pipe, session.stdout)


async def _send_errors(pipe: FileIO, session: Session) -> None:
    """Copies standard error. Once the client has left, the rest is discarded, as by sshd."""
    await _send(pipe, session.stderr)
    loop = asyncio.get_running_loop()
    while pipe.read(CHUNK_BYTES) != b"":
        await _ready(pipe, loop.add_reader, loop.remove_reader)


async def _send(file: FileIO, writer: asyncssh.SSHWriter[bytes]) -> None:
    """Copies output to the client until either end closes."""
    loop = asyncio.get_running_loop()
    os.set_blocking(file.fileno(), False)
    with suppress(OSError, asyncssh.Error):
        while True:
            await _ready(file, loop.add_reader, loop.remove_reader)
            data = file.read(CHUNK_BYTES)
            if data == b"":
                return
            writer.write(data or b"")
            await writer.drain()


async def _feed(session: Session, file: FileIO, child: asyncio.subprocess.Process) -> None:
    """Passes on the client's input, signals and window sizes until it is cancelled or the connection ends."""
    os.set_blocking(file.fileno(), False)
    is_terminal, takes_input = file.isatty(), True
    with suppress(OSError, asyncssh.Error):
        while True:
            try:
                data = await session.stdin.read(CHUNK_BYTES)
                takes_input = takes_input and bool(data) and await _write(file, data)
                if not takes_input and not is_terminal:
                    file.close()
                if not takes_input:  # After the end of the input, asyncssh does not wait for further requests.
                    await asyncio.sleep(_LOOK_S)
            except asyncssh.TerminalSizeChanged:
                if is_terminal:
                    _resize(file, session)
            except asyncssh.SignalReceived as received:
                if child.returncode is None and (number := signal.Signals.__members__.get(f"SIG{received.signal}")):
                    os.killpg(child.pid, number)
            except asyncssh.BreakReceived:
                continue  # It means something only on a serial line.
    if not is_terminal:
        file.close()


async def _write(file: FileIO, data: bytes) -> bool:
    """Writes all of `data` to the command's input, and returns False if the command has closed that."""
    loop, left = asyncio.get_running_loop(), memoryview(data)
    try:
        while left := left[file.write(left) or 0 :]:
            await _ready(file, loop.add_writer, loop.remove_writer)
    except OSError:
        return False
    return True


async def _ready(file: FileIO, watch: Callable[..., object], unwatch: Callable[[FileIO], object]) -> None:
    """Waits until a file is ready. `watch` and `unwatch` are the event loop's methods for readers or for writers."""
    is_ready = asyncio.Event()
    watch(file, is_ready.set)
    try:
        await is_ready.wait()
    finally:
        unwatch(file)


def _is_any_alive(session: int) -> bool:
    """Returns whether a process is in the session that the process with this id has led.

    That is what a command has left running, which would outlast its connection with sshd.
    """
    with contextlib.suppress(OSError):  # An image may lack /proc.
        return any(_is_alive_in(session, int(name)) for name in os.listdir("/proc") if name.isdigit())
    return False


def _is_alive_in(session: int, pid: int) -> bool:
    """Returns whether a process is in that session, and has not begun to exit."""
    try:
        if os.getsid(pid) != session:
            return False
        flags = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[6]
    except OSError:  # It has ended.
        return False
    return not int(flags) & _EXITING


def _set_modes(terminal: int, modes: Mapping[int, int]) -> None:
    """Applies the SSH client's terminal modes (RFC 4254, section 8) to a terminal, and skips those that Linux lacks."""
    attributes = termios.tcgetattr(terminal)
    for field, (first, names) in _NAMES.items():
        for number, name in enumerate(names.split(), first):
            constant = getattr(termios, name, _UNNAMED.get(name))
            if constant is None or number not in modes:
                continue
            if field == _KEYS:
                attributes[field][constant] = bytes([modes[number] if modes[number] < _NO_KEY else 0])
            else:
                attributes[field] = attributes[field] | constant if modes[number] else attributes[field] & ~constant
    termios.tcsetattr(terminal, termios.TCSANOW, attributes)
