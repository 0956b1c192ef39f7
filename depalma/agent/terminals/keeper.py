"""`keeper.py SOCKET attached|detached CMD…`: runs a task's command on a terminal. Standard library only.

It is the main process of the task, so the terminal has the task's sandbox and limits, and outlives the agent. One
viewer at a time (viewer.py) gets the scrollback and then all that follows; a slow one makes the command wait. Without
a viewer the output goes to the task's log.

An `attached` command starts when its first viewer comes, and is hung up when that one goes without detaching.

This is the task's terminal server. The monitor, which may be of the previous release, recognises it by this path.
"""

from __future__ import annotations

import contextlib
import os
import re
import select
import signal
import socket
import sys
import termios
import time
from typing import NoReturn

SCROLLBACK_BYTES = 256 * 1024
ENDED, DETACHED, DISPLACED, DETACH = 0, 3, 4, b"\xffdetach"  #: as in model/protocols/terminals.py
_READ_BYTES = 64 * 1024
_FIRST_VIEWER_WITHIN_S = 120.0
_VIEWER_ANSWERS_S = 5.0
_HANG_UP_S = 1.0
_HUNG_UP = 128 + signal.SIGHUP
_DEFAULT_SIZE = 24, 80
#: Questions to the terminal, whose answers would be typed into the command if they were asked again.
_QUESTIONS = re.compile(
    rb"\x1b\[(?:[>=]?0?c|\??\d+n|>0?q|\?u|\??\d+\$p|1[4689]t)|\x1b\][\w;]+\?(?:\x07|\x1b\\)|\x1bP[$+]q[^\x1b]*\x1b\\"
)
_IGNORABLE = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD}


class Viewer:
    """The terminal of a user, and what is still to be shown on it."""

    def __init__(self, listener: socket.socket, scrollback: bytes) -> None:
        """Accepts a viewer, and receives its terminal's file descriptor. Errors: OSError, ValueError if it is gone."""
        self.socket, _ = listener.accept()
        self.socket.settimeout(_VIEWER_ANSWERS_S)
        _, (self.fd,), _, _ = socket.recv_fds(self.socket, 1, 1)
        os.set_inheritable(self.fd, False)
        os.set_blocking(self.fd, False)
        self.unshown = bytearray(scrollback)
        self.detaches = False
        self._held = b""  #: what may be the beginning of DETACH

    def read_keys(self) -> bytes:
        """Returns what was typed for the command. Errors: OSError, EOFError."""
        keys, mark, _ = (self._held + _read_some(self.fd)).partition(DETACH)
        self.detaches |= bool(mark)
        self._held = next((DETACH[:size] for size in range(1, len(DETACH)) if keys.endswith(DETACH[:size])), b"")
        return keys.removesuffix(self._held)

    def dismiss(self, exit_code: int) -> None:
        """Tells the viewer to exit with this code, and waits until it has."""
        with self.socket, contextlib.suppress(OSError):
            self.socket.send(bytes([exit_code]))
            while self.socket.recv(_READ_BYTES):
                pass
        os.close(self.fd)


class TerminalServer:
    """Copies between the command's terminal and that of its viewer."""

    def __init__(self, listener: socket.socket, *, needs_viewer: bool) -> None:
        self._listener = listener
        self._needs_viewer = needs_viewer
        self._viewer: Viewer | None = None
        self._scrollback = bytearray()
        self._typed = bytearray()
        self._terminal, self._far_end = os.openpty()  # with both kept open, reading never fails
        os.set_blocking(self._terminal, False)
        termios.tcsetwinsize(self._terminal, _DEFAULT_SIZE)

    def run(self, argv: list[str]) -> int:
        """Runs the command on the terminal, and returns its exit code, or 128 + n after signal n."""
        if self._needs_viewer and select.select([self._listener], [], [], _FIRST_VIEWER_WITHIN_S)[0]:
            self._admit()
        if self._is_deserted():
            return _HUNG_UP
        child_changed = _watch_signals()
        pid = os.fork()
        if pid == 0:
            _become(argv, self._far_end)
        while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
            if self._is_deserted():
                os.close(self._terminal)
                _await_exit(pid)
                return _HUNG_UP
            self._copy(child_changed)
        self._show_the_rest()
        code = os.waitstatus_to_exitcode(ended[1])
        return 128 - code if code < 0 else code

    def _is_deserted(self) -> bool:
        """Returns whether the command is to be hung up: it runs only while a viewer is attached, and none is."""
        return self._needs_viewer and self._viewer is None

    def _copy(self, child_changed: int) -> None:
        """Runs one round of `select`: copies output and keystrokes, and admits a new viewer.

        While the viewer has output still to show, the terminal is not read, so a slow viewer makes the command wait.
        """
        viewer = self._viewer
        reading, writing = [child_changed, self._listener.fileno()], [self._terminal] if self._typed else []
        if viewer is not None and viewer.unshown:
            writing.append(viewer.fd)
        else:
            reading.append(self._terminal)
        if viewer is not None:
            reading.append(viewer.socket.fileno())
            if len(self._typed) < _READ_BYTES:
                reading.append(viewer.fd)
        readable, writable, _ = select.select(reading, writing, [])
        if child_changed in readable:
            os.read(child_changed, _READ_BYTES)
        if self._terminal in readable:
            self._read_output()
        if self._terminal in writable:
            _write_some(self._terminal, self._typed)
        if viewer is not None:
            try:
                self._serve(viewer, readable)
            except (OSError, EOFError):
                self._dismiss(ENDED)
        if self._listener.fileno() in readable:
            self._needs_viewer = False  # A user who attaches later expects the command to outlive that viewer.
            self._admit()

    def _serve(self, viewer: Viewer, readable: list[int]) -> None:
        """Sends the viewer its output, and handles its resizes, keys and detaching. Errors: OSError, EOFError."""
        _write_some(viewer.fd, viewer.unshown)
        if viewer.socket.fileno() in readable:
            _read_some(viewer.socket.fileno())
            self._resize(viewer)
        if viewer.fd in readable:
            self._typed += viewer.read_keys()
        if viewer.detaches:
            self._needs_viewer = False
            if not viewer.unshown:
                self._dismiss(DETACHED)

    def _read_output(self) -> int:
        """Copies the command's output to the scrollback, and to the viewer or else the log. Returns its length."""
        data = _read_some(self._terminal)
        self._scrollback += data
        del self._scrollback[:-SCROLLBACK_BYTES]
        if self._viewer is not None:
            self._viewer.unshown += data
        else:
            with contextlib.suppress(OSError):  # a full disk must not end the session
                os.write(1, data.replace(b"\r\n", b"\n"))
        return len(data)

    def _admit(self) -> None:
        """Accepts a new viewer in place of the current one, and replays the scrollback to it."""
        # A full scrollback may begin in the middle of a character or of an escape sequence.
        start = self._scrollback.find(b"\n", 0, _READ_BYTES) + 1 if len(self._scrollback) == SCROLLBACK_BYTES else 0
        try:
            viewer = Viewer(self._listener, _QUESTIONS.sub(b"", self._scrollback[start:]))
        except (OSError, ValueError):
            return
        self._dismiss(DISPLACED)
        self._viewer = viewer
        self._resize(viewer)
        with contextlib.suppress(OSError):  # an editor then draws its screen anew
            if (group := os.tcgetpgrp(self._terminal)) > 0:
                os.killpg(group, signal.SIGWINCH)

    def _resize(self, viewer: Viewer) -> None:
        with contextlib.suppress(termios.error):  # it has just gone
            termios.tcsetwinsize(self._terminal, termios.tcgetwinsize(viewer.fd))

    def _dismiss(self, exit_code: int) -> None:
        if self._viewer is not None:
            self._viewer.dismiss(exit_code)
            self._viewer = None

    def _show_the_rest(self) -> None:
        """Passes on the output that the ended command has left in the terminal, and dismisses the viewer."""
        left_bytes = SCROLLBACK_BYTES  # more than a terminal holds; a process that was left behind may write for ever
        while left_bytes > 0 and (size_bytes := self._read_output()):
            left_bytes -= size_bytes
        if (viewer := self._viewer) is not None:
            with contextlib.suppress(OSError):
                while viewer.unshown:
                    select.select([], [viewer.fd], [])
                    _write_some(viewer.fd, viewer.unshown)
        self._dismiss(ENDED)


def _read_some(fd: int) -> bytes:
    """Returns what can be read now. Errors: OSError, EOFError."""
    try:
        data = os.read(fd, _READ_BYTES)
    except BlockingIOError:
        return b""
    if not data:
        raise EOFError
    return data


def _write_some(fd: int, data: bytearray) -> None:
    with contextlib.suppress(BlockingIOError):
        del data[: os.write(fd, data)]


def _watch_signals() -> int:
    """Leaves the task's signals to its command. Returns a descriptor that is readable after SIGCHLD."""
    for number in _IGNORABLE:
        signal.signal(number, signal.SIG_IGN)
    reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    return reader


def _become(argv: list[str], terminal: int) -> NoReturn:
    """Executes the command in the forked child, on the terminal, with default signals and the original variables."""
    for number in _IGNORABLE:
        signal.signal(number, signal.SIG_DFL)
    os.login_tty(terminal)
    with open("/proc/self/environ", "rb") as file:  # Python may have added a locale to `os.environ`
        variables = dict(entry.partition(b"=")[::2] for entry in file.read().split(b"\0") if entry)
    try:
        os.execvpe(argv[0], argv, variables)
    except OSError as error:
        is_missing = isinstance(error, FileNotFoundError)
        os.write(2, os.fsencode(f"{argv[0]}: {'command not found' if is_missing else error.strerror}\n"))
        os._exit(127 if is_missing else 126)


def _await_exit(pid: int) -> None:
    """Waits briefly for a hung-up command, so that a shell can save its history. The monitor kills what is left."""
    give_up_s = time.monotonic() + _HANG_UP_S
    while time.monotonic() < give_up_s and not os.waitpid(pid, os.WNOHANG)[0]:
        time.sleep(0.01)


def main(path: str, mode: str, *argv: str) -> int:
    """Listens for viewers at `path`, runs the command on a terminal, and returns the task's exit code."""
    with contextlib.suppress(FileNotFoundError):  # of an earlier task in this slot
        os.unlink(path)
    directory = os.open(os.path.dirname(path), os.O_PATH)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"/proc/self/fd/{directory}/{os.path.basename(path)}")  # the path of a socket must be short
        os.chmod(path, 0o600)
        listener.listen()
        return TerminalServer(listener, needs_viewer=mode == "attached").run(list(argv))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
