"""Gives commands pipes as standard output and error, and copies these into their files. Standard library only.

A command cannot be given the files themselves: `echo x > /dev/stdout` opens its output again, which empties a file.
The monitor does the copying, so that it goes on while there is no agent. A file on a server may hang, which the monitor
must not: such files are left to a relay process.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import stat
from typing import NoReturn

from depalma.agent.monitor import output_order
from depalma.agent.monitor.fork_exec import ChildMessages, leave_spare
from depalma.agent.monitor.namespaces import call

#: The most that a program without privileges can make a pipe hold, so one read empties it.
_PIPE_BYTES = 1024 * 1024
#: Pipes that stayed empty are kept for the next commands: new ones would cost a short command a tenth more.
_MOST_SPARE = 6
_PR_SET_NAME = 15
#: What a relay is told with the descriptors of a pipe. A message without descriptors is a line for standard error.
_STDOUT, _STDERR = b"1", b"2"
_REPORT_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
_buffer = memoryview(bytearray(_PIPE_BYTES))


class OutputPipe:
    """A pipe, and the file that it is copied to. The writing end stays open here, so EOF never wakes the poller."""

    __slots__ = ("errno", "file", "is_stderr", "reader", "report_file", "stderr_of", "was_used", "writer")

    def __init__(self, reader: int, writer: int, file: int = -1, *, is_stderr: bool = False) -> None:
        self.reader = reader
        self.writer = writer
        self.file = file
        self.is_stderr = is_stderr
        self.stderr_of = ""  #: for stderr if both streams are spooled: the path of the files without their ending
        self.report_file = ""  #: for reported lines: opened when the first one comes, since few commands have any
        self.was_used = False
        self.errno = 0  #: why some output could not be written

    def copy(self) -> int:
        """Copies what is in the pipe now, and returns its size. What the file does not take is dropped."""
        try:
            size_bytes = os.readv(self.reader, [_buffer])
        except BlockingIOError:
            return 0
        self.write(_buffer[:size_bytes])
        return size_bytes

    def write(self, data: bytes | memoryview) -> None:
        """Writes to the file as if it had come through the pipe."""
        self.was_used = True
        if self.stderr_of:
            output_order.before_stderr(self.stderr_of)
        written = 0
        try:
            if self.file < 0 and self.report_file:
                self.file = os.open(self.report_file, _REPORT_FLAGS, 0o600)
            while written < len(data):
                written += os.write(self.file, data[written:])
        except OSError as error:
            self.errno = error.errno or 0

    def close_file(self) -> None:
        """Copies the rest, and closes the file."""
        self.copy()
        try:
            if self.file >= 0:
                os.close(self.file)
        except OSError as error:  # NFS may report a full disk only now
            self.errno = error.errno or 0


class OutputCopier:
    """The pipes that one process copies. `fileno` is readable when one of them is."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._pipes: dict[int, OutputPipe] = {}
        self._spare: list[OutputPipe] = []

    def fileno(self) -> int:
        """Returns a descriptor that is readable when any of the pipes is."""
        return self._epoll.fileno()

    def add(self, output: OutputPipe) -> OutputPipe:
        """Begins to copy a pipe, and returns it."""
        self._pipes[output.reader] = output
        self._epoll.register(output.reader, select.EPOLLIN)
        return output

    def insert_pipes(self, streams: list[int], pipes: list[OutputPipe]) -> None:
        """Replaces standard output and error among the `streams` by pipes, where they are regular files.

        The pipes are added to `pipes`. Errors: OSError.
        """
        # Two streams into one file share a pipe, which keeps their order.
        by_file: dict[tuple[int, int], OutputPipe] = {}
        for number in (1, 2):
            if streams[number] < 0:
                continue
            status = os.fstat(streams[number])
            if not stat.S_ISREG(status.st_mode):
                continue
            file_id = status.st_dev, status.st_ino
            if file_id not in by_file:
                output = by_file[file_id] = self._spare.pop() if self._spare else self._new_pipe()
                output.file = os.dup(streams[number])
                pipes.append(output)
            streams[number] = by_file[file_id].writer
            by_file[file_id].is_stderr = number == 2

    def report_pipe(self, path: str) -> OutputPipe:
        """Returns a pipe for the lines that a command reports. Errors: OSError."""
        output = self._spare.pop() if self._spare else self._new_pipe()
        output.report_file = path
        return output

    def _new_pipe(self) -> OutputPipe:
        reader, writer = os.pipe2(os.O_CLOEXEC)
        try:
            leave_spare(writer, "a pipe for its output")
        except OSError:
            os.close(reader)
            raise
        os.set_blocking(reader, False)
        return self.add(OutputPipe(reader, writer))

    def copy(self) -> int:
        """Copies what is in the pipes now, and returns its size."""
        return sum(self._pipes[pipe].copy() for pipe, _ in self._epoll.poll(0))

    def finish(self, pipes: list[OutputPipe], *, reusable: bool = False) -> int:
        """Copies the rest of these pipes and closes their files. Returns the errno of a failed write, or 0.

        `reusable` says that no process can have the pipes open any more, so that unused ones may serve the next
        command.
        """
        errno = 0
        while pipes:
            output = pipes.pop(0)  # stdout first, so that a last error message is the end of the output
            output.close_file()
            output.file = -1
            output.stderr_of = output.report_file = ""
            errno = errno or output.errno
            if reusable and not (output.was_used or output.errno) and len(self._spare) < _MOST_SPARE:
                os.set_blocking(output.writer, True)  # the command may have changed that
                self._spare.append(output)
            else:
                del self._pipes[output.reader]
                self._epoll.unregister(output.reader)
                os.close(output.reader)
                os.close(output.writer)
        return errno


def add_to_stderr(line: bytes, pipes: list[OutputPipe], relay_socket: int = -1) -> None:
    """Adds a line to the file of a command's standard error. One of its `pipes` has that file, or else its relay."""
    stderr = next((output for output in pipes if output.is_stderr), None)
    if stderr is not None:
        stderr.copy()
        errno = stderr.errno
        stderr.write(line)
        stderr.errno = errno  # A command fails only for the loss of its own output.
    elif relay_socket >= 0:
        # The relay may hang on its file, or be dead.
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(relay_socket)) as sock:
            sock.send(line, socket.MSG_DONTWAIT)


def hand_to_relay(streams: list[int], relay_socket: int) -> None:
    """Inserts pipes for the files that a forked command has opened itself, and sends both to its relay."""
    pipes: list[OutputPipe] = []
    OutputCopier().insert_pipes(streams, pipes)
    with socket.socket(fileno=relay_socket) as sock:
        for output in pipes:
            socket.send_fds(
                sock, [_STDERR if output.is_stderr else _STDOUT], [output.reader, output.writer, output.file]
            )


def relay(_: ChildMessages, descriptors: list[int]) -> NoReturn:
    """Runs a relay process, which copies a command's output to files that may hang.

    Pipes and files arrive through a socket. When the monitor closes that, the relay exits with the errno of a failed
    write, or 0.
    """
    call("prctl", _PR_SET_NAME, b"depalma-output", 0, 0, 0)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a task that is told to end may still print
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)  # the write fails instead, with a reason
    sock = socket.socket(fileno=descriptors[0])
    copier = OutputCopier()
    pipes: list[OutputPipe] = []
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    poller.register(copier, select.POLLIN)
    sock.setblocking(False)
    while True:
        poller.poll()
        copier.copy()
        with contextlib.suppress(BlockingIOError):
            message, fds = socket.recv_fds(sock, select.PIPE_BUF, 3)[:2]
            if fds:
                pipes.append(copier.add(OutputPipe(*fds, is_stderr=message == _STDERR)))
            elif message:
                add_to_stderr(message, pipes)
            else:
                os._exit(copier.finish(pipes))
