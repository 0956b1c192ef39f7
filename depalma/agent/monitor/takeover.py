"""How a new agent reaches the monitor whose commands have outlived the last agent. Standard library only.

While it has no agent, the monitor listens at a socket in the agent's directory. The new agent sends it one end of a new
channel, and the open lock file: tasks in a sandbox may be able to reach the socket, but cannot open that file.
"""

from __future__ import annotations

import array
import contextlib
import fcntl
import os
import socket
from collections.abc import Iterator

#: After an upgrade the agent talks to a monitor of the former release. Change this whenever such a monitor would
#: misunderstand a message: it then ends its commands instead of handing them over.
VERSION = b"1"
_DISMISS = b"end"
_NAME = "takeover"


class Dismissed(Exception):
    """No agent will take the commands over."""


@contextlib.contextmanager
def _address(root: str) -> Iterator[str]:
    """Yields a short path of the socket: an address has at most 108 bytes."""
    directory = os.open(root, os.O_PATH | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{_NAME}"
    finally:
        os.close(directory)


class TakeoverSocket:
    """The monitor's end. Errors: OSError."""

    def __init__(self, root: str, lock_fd: int) -> None:
        self._path = f"{root}/{_NAME}"
        self._lock_fd = lock_fd
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._path)
        with _address(root) as address:
            self.sock.bind(address)

    def accept(self) -> socket.socket | None:
        """Returns the channel to a new agent, if one has asked. Errors: Dismissed."""
        try:
            version, fds, _, _ = socket.recv_fds(self.sock, 64, 2)
        except BlockingIOError:
            return None
        try:
            if len(fds) != 2 or not self._is_open_lock(fds[0]):
                return None
            if version != VERSION:
                raise Dismissed
            return socket.socket(fileno=os.dup(fds[1]))
        finally:
            for fd in fds:
                os.close(fd)

    def _is_open_lock(self, fd: int) -> bool:
        """Returns whether `fd` is the agent's lock file, open for writing.

        That proves that the sender is no sandboxed task.
        """
        is_writable = fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
        return is_writable and os.path.sameopenfile(fd, self._lock_fd)

    def close(self) -> None:
        """Stops listening. Other agents that have asked meanwhile find their channel closed."""
        self.sock.close()
        with contextlib.suppress(OSError):
            os.unlink(self._path)


def connect(root: str, version: bytes = VERSION) -> socket.socket | None:
    """Returns a channel to the monitor that waits in an agent's directory; None if none waits."""
    near, far = socket.socketpair()
    try:
        with (
            far,
            open(f"{root}/lock", "r+b") as lock,
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock,
            _address(root) as address,
        ):
            fds = array.array("i", [lock.fileno(), far.fileno()])
            sock.sendmsg([version], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, fds)], 0, address)
    except OSError:
        near.close()
        return None
    return near


def dismiss(root: str) -> None:
    """Has the monitor that waits in an agent's directory kill its commands, tell the masters and end."""
    channel = connect(root, _DISMISS)
    if channel is not None:
        channel.close()
