"""Joins a TCP connection, or one end of a socket pair, to a channel, on the user's machine and on the host alike."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import sys

from depalma.common.streams.channels import CHUNK_BYTES, Channel, ChannelError

#: The value of SO_LINGER with which closing a socket resets its connection.
_RESET = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
_TCP = socket.AF_INET, socket.AF_INET6


async def join(connection: socket.socket, channel: Channel) -> None:
    """Passes bytes both ways until both directions have ended, and closes both ends.

    A broken connection is reset at the other end too, so that nobody takes half a download for the whole.
    """
    is_complete = False
    try:
        if connection.family in _TCP:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        async with asyncio.TaskGroup() as group:
            outward = group.create_task(_to_channel(connection, channel))
            is_delivered = await _to_socket(channel, connection)
            if is_delivered:  # A program may keep its socket for ever, although nobody is left to hear it.
                ending = group.create_task(channel.wait_ended())
                await asyncio.wait([outward, ending], return_when=asyncio.FIRST_COMPLETED)
                outward.cancel()
                ending.cancel()
        is_complete = is_delivered and (outward.cancelled() or outward.result())
    except* OSError:
        pass  # The reset below tells both programs.
    finally:
        channel.close("" if is_complete else "the connection was reset")
        if not is_complete:
            reset_on_close(connection)
        connection.close()


def reset_on_close(connection: socket.socket) -> None:
    """Makes closing the socket send a TCP reset, so that the peer sees an error instead of the end of the data."""
    with contextlib.suppress(OSError):  # It is broken already.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        if connection.family not in _TCP:  # A socket pair has no reset, and a forked child may hold it open.
            connection.shutdown(socket.SHUT_RDWR)


# Both directions return whether they delivered everything. A failed write does not raise, because the other direction
# must still deliver the answer of a server that refuses an upload and hangs up.


async def _to_channel(connection: socket.socket, channel: Channel) -> bool:
    """Copies bytes from the socket to the channel until EOF. Returns False if the channel ended first."""
    try:
        while data := await _receive(connection, channel):
            await channel.write(data)
    except ChannelError:
        return False
    channel.write_eof()
    return True


async def _receive(connection: socket.socket, channel: Channel) -> bytes:
    """Passes on what the channel takes at once, and returns the first bytes that it does not; empty at EOF.

    `sock_recv` costs each message two turns of the event loop and three needless system calls. Errors: OSError.
    """
    loop = asyncio.get_running_loop()
    if sys.platform == "win32":  # Its event loop cannot watch sockets.
        return await loop.sock_recv(connection, CHUNK_BYTES)
    rest: asyncio.Future[bytes] = loop.create_future()

    def read() -> None:
        try:
            if not rest.done() and not channel.write_at_once(data := connection.recv(CHUNK_BYTES)):
                rest.set_result(data)
        except BlockingIOError:
            pass
        except OSError as error:
            rest.set_exception(error)

    loop.add_reader(connection.fileno(), read)
    try:
        return await rest
    finally:
        loop.remove_reader(connection.fileno())


async def _to_socket(channel: Channel, connection: socket.socket) -> bool:
    """Copies bytes from the channel to the socket until EOF. Returns False if the socket broke first."""
    loop = asyncio.get_running_loop()

    def send(data: memoryview) -> int:
        try:
            return connection.send(data)
        except OSError:  # `sock_sendall` then waits for room, or fails too.
            return 0

    while True:
        data = await channel.read(send)
        try:
            if not data:
                connection.shutdown(socket.SHUT_WR)
                return True
            await loop.sock_sendall(connection, data)
        except OSError:
            return False
