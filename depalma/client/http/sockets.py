"""Connects and sends over poor networks: an address of a name may be silent, and a link slow."""

from __future__ import annotations

import contextlib
import select
import socket
import sys
import time

#: How long one of several addresses has at first (RFC 8305).
_FIRST_TRY_S = 0.25
_PIECE_BYTES = 1024 * 1024
#: With so little left to send, the wait for the answer may begin.
LITTLE_BYTES = 64 * 1024


def connect(host: str, port: int, timeout_s: float | None) -> socket.socket:
    """Returns a TCP connection with TCP_NODELAY.

    If the name has several addresses, each first gets only a short try, so that a silent one does not use up the
    timeout. Errors: OSError.
    """
    # Given a str, `getaddrinfo` would import the IDNA codec.
    found = socket.getaddrinfo(host.encode() if host.isascii() else host, port, type=socket.SOCK_STREAM)
    tries = [(entry, _FIRST_TRY_S if len(found) > 1 else timeout_s) for entry in found]
    problem = OSError(f"{host} has no address")
    for entry, wait_s in tries:
        try:
            with contextlib.ExitStack() as unless_connected:
                sock = unless_connected.enter_context(socket.socket(*entry[:3]))
                sock.settimeout(wait_s)
                sock.connect(entry[4])
                sock.settimeout(timeout_s)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                unless_connected.pop_all()
                return sock
        except OSError as error:
            problem = error
            if isinstance(error, TimeoutError) and wait_s != timeout_s:
                tries.append((entry, timeout_s))
    raise problem


def send_large(sock: socket.socket, data: bytes | bytearray | memoryview) -> None:
    """Sends data, and returns when the kernel's send queue is nearly empty.

    The socket's timeout applies to a stall and not to the whole transfer, so a slow link does not fail. Errors:
    OSError.
    """
    rest = memoryview(data).cast("B")
    while rest:
        try:
            rest = rest[sock.send(rest[:_PIECE_BYTES]) :]
        except TimeoutError:
            if not _drains(sock):
                raise
    while _queued_bytes(sock) > LITTLE_BYTES and _drains(sock):
        pass


def _drains(sock: socket.socket) -> bool:
    """Returns whether the socket's send queue shrinks within a second, which tells a slow link from a dead one."""
    before = _queued_bytes(sock)
    if not before:
        return False
    broken = select.poll()
    broken.register(sock, 0)
    end_s = time.monotonic() + min(1.0, sock.gettimeout() or 1.0)
    while _queued_bytes(sock) == before:
        if broken.poll(1) or time.monotonic() > end_s:
            return False
    return True


def _queued_bytes(sock: socket.socket) -> int:
    """Returns how many bytes in the socket's send queue are not acknowledged yet; 0 where the system does not tell."""
    if sys.platform != "linux":
        return 0
    try:
        import fcntl
        import termios
    except ImportError:  # a Python that was built without them
        return 0
    return int.from_bytes(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
