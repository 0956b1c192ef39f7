"""The channel between an agent and its monitor: `marshal` values and file descriptors over a socket pair.

Both ends run the same interpreter and trust each other, which `marshal` needs; it is several times cheaper than
anything else in the standard library. Neither end ever blocks the other.
"""

from __future__ import annotations

import array
import marshal
import os
import resource
import socket
import struct
from collections import deque
from typing import Any

Message = tuple[Any, ...]

_HEAD = struct.Struct("<I")
_READ_BYTES = 262_144
_ANCILLARY_BYTES = socket.CMSG_SPACE(4 * 64)


class MonitorChannel:
    """One end of the channel. `queue` buffers, `flush` writes what the socket takes, `receive` reads messages."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.sock = sock
        self.received_fds: deque[int] = deque()  #: in the order in which their messages come
        self._out: deque[tuple[bytearray, tuple[int, ...]]] = deque()
        self._in = bytearray()

    def queue(self, message: Message, *fds: int) -> None:
        """Adds a message; descriptors given with it (negative: none) are closed here once it is sent."""
        body = marshal.dumps(message)
        fds = tuple(fd for fd in fds if fd >= 0)
        # Messages without descriptors share a buffer, and so one system call.
        if not fds and self._out and not self._out[-1][1]:
            tail = self._out[-1][0]
            tail += _HEAD.pack(len(body))
            tail += body
            return
        self._out.append((bytearray(_HEAD.pack(len(body)) + body), fds))

    def flush(self) -> bool:
        """Writes what can be written. Returns whether nothing is left. Errors: OSError when the other end is gone."""
        while self._out:
            data, fds = self._out[0]
            try:
                if fds:
                    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", fds))]
                    sent = self.sock.sendmsg([data], rights)
                    self._out[0] = (data, ())
                    for fd in fds:
                        os.close(fd)
                else:
                    sent = self.sock.send(data)
            except BlockingIOError:
                return False
            if sent == len(data):
                self._out.popleft()
            else:
                del data[:sent]
        return True

    def receive(self) -> list[Message]:
        """Returns the messages that are complete, maybe none. Errors: EOFError when the other end is gone."""
        while True:
            try:
                data, ancillary, _, _ = self.sock.recvmsg(_READ_BYTES, _ANCILLARY_BYTES, socket.MSG_CMSG_CLOEXEC)
            except BlockingIOError:
                break
            except ConnectionError:
                data, ancillary = b"", []
            for level, kind, payload in ancillary:
                if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                    fds = array.array("i")
                    fds.frombytes(payload[: len(payload) - len(payload) % fds.itemsize])
                    self.received_fds.extend(fds)
                    keep_descriptors_available(max(fds, default=0))
            if not data:
                if messages := self._split():
                    return messages  # The next call finds the end again.
                raise EOFError
            self._in += data
            if len(data) < _READ_BYTES // 2 and not ancillary:  # The kernel stops after each message with descriptors.
                break
        return self._split()

    def _split(self) -> list[Message]:
        """Takes the complete length-prefixed messages out of the input buffer, and decodes them."""
        buffer, at, messages = self._in, 0, []
        while len(buffer) - at >= _HEAD.size:
            (size,) = _HEAD.unpack_from(buffer, at)
            end = at + _HEAD.size + size
            if len(buffer) < end:
                break
            messages.append(marshal.loads(memoryview(buffer)[at + _HEAD.size : end].tobytes()))
            at = end
        del buffer[:at]
        return messages

    def close(self) -> None:
        """Closes the socket and every descriptor that was not taken."""
        self.sock.close()
        for _, fds in self._out:
            for fd in fds:
                os.close(fd)
        while self.received_fds:
            os.close(self.received_fds.popleft())


def keep_descriptors_available(newest: int) -> None:
    """Doubles the soft limit of open files once the descriptor `newest` is beyond half of it.

    Each worker costs the agent six descriptors, and the usual limit of 1024 is too low for a large host.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if newest > soft // 2:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(2 * soft, hard), hard))
