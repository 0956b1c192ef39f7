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

from depalma.agent.monitor.fork_exec import ChildMessages, leave_spare
from depalma.agent.monitor.namespaces import call

#: The most that a program without privileges can make a pipe hold, so one read empties it.
_PIPE_BYTES = 1024 * 1024
_PR_SET_NAME = 15
_buffer = memoryview(bytearray(_PIPE_BYTES))


class OutputPipe:
    """The reading end of a pipe, and the file that it is copied to. It owns both descriptors."""

    __slots__ = ("errno", "file", "pipe")

    def __init__(self, pipe: int, file: int) -> None:
        self.pipe = pipe
        self.file = file
        self.errno = 0  #: why some output could not be written

    def copy(self) -> int:
        """Copies what is in the pipe now, and returns its size. What the file does not take is dropped."""
        try:
            size_bytes = os.readv(self.pipe, [_buffer])
        except BlockingIOError:
            return 0
        written = 0
        try:
            while written < size_bytes:
                written += os.write(self.file, _buffer[written:size_bytes])
        except OSError as error:
            self.errno = error.errno or 0
        return size_bytes

    def close(self) -> None:
        """Copies the rest, and closes both descriptors."""
        self.copy()
        os.close(self.pipe)
        try:
            os.close(self.file)
        except OSError as error:  # NFS may report a full disk only now
            self.errno = error.errno or 0


def insert_pipes(streams: list[int], pipes: list[OutputPipe], opened: list[int]) -> None:
    """Replaces standard output and error among the `streams` by pipes, where they are regular files.

    The pipes are added to `pipes`, and their writing ends to `opened`. Errors: OSError.
    """
    # Two streams into one file share a pipe, which keeps their order.
    writers: dict[tuple[int, int], int] = {}
    for number in (1, 2):
        if streams[number] < 0:
            continue
        status = os.fstat(streams[number])
        if not stat.S_ISREG(status.st_mode):
            continue
        file_id = status.st_dev, status.st_ino
        if file_id not in writers:
            reader, writer = os.pipe2(os.O_CLOEXEC)
            opened += reader, writer
            pipes.append(_open(reader, streams[number]))
            writers[file_id] = writer
        streams[number] = writers[file_id]


def _open(reader: int, file: int) -> OutputPipe:
    # A pipe that its reader has also opened for writing never reports its end, which saves two wake-ups a command.
    pipe = os.open(f"/proc/self/fd/{reader}", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    leave_spare(pipe, "a pipe for its output")
    return OutputPipe(pipe, os.dup(file))


class OutputCopier:
    """The pipes that one process copies. `fileno` is readable when one of them is."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._pipes: dict[int, OutputPipe] = {}

    def fileno(self) -> int:
        """Returns the descriptor to wait for."""
        return self._epoll.fileno()

    def add(self, pipes: list[OutputPipe]) -> None:
        """Begins to copy these pipes."""
        for output in pipes:
            self._pipes[output.pipe] = output
            self._epoll.register(output.pipe, select.EPOLLIN)

    def copy(self) -> int:
        """Copies what is in the pipes now, and returns its size."""
        return sum(self._pipes[pipe].copy() for pipe, _ in self._epoll.poll(0))

    def finish(self, pipes: list[OutputPipe]) -> int:
        """Copies the rest of these pipes and closes them. Returns the errno of a write that failed, or 0."""
        errno = 0
        while pipes:
            output = pipes.pop()
            if self._pipes.pop(output.pipe, None):
                self._epoll.unregister(output.pipe)
            output.close()
            errno = errno or output.errno
        return errno


def hand_to_relay(streams: list[int], relay_socket: int) -> None:
    """Inserts pipes for the files that a forked command has opened itself, and sends both to its relay."""
    pipes: list[OutputPipe] = []
    insert_pipes(streams, pipes, [])
    with socket.socket(fileno=relay_socket) as sock:
        for output in pipes:
            socket.send_fds(sock, [b"+"], [output.pipe, output.file])


def relay(_: ChildMessages, descriptors: list[int]) -> NoReturn:
    """Copies the pipes that come through a socket until the monitor closes it. The exit code is that of `finish`."""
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
            fds = socket.recv_fds(sock, 1, 2)[1]
            if not fds:
                os._exit(copier.finish(pipes))
            pipes.append(OutputPipe(*fds))
            copier.add(pipes[-1:])
