"""Joins a TCP connection to a channel, on the user's machine and on the host alike."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import sys

from depalma.common.streams.channels import CHUNK_BYTES, Channel, ChannelError

#: The value of SO_LINGER with which closing a socket resets its connection.
_RESET = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)


async def join(connection: socket.socket, channel: Channel) -> None:
    """Passes bytes both ways until both directions have ended, and closes both ends.

    A broken connection is reset at the other end too, so that nobody takes half a download for the whole.
    """
    is_complete = False
    try:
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


# Both directions return whether they delivered everything. A failed write does not raise, because the other direction
# must still deliver the answer of a server that refuses an upload and hangs up.


async def _to_channel(connection: socket.socket, channel: Channel) -> bool:
    """Copies bytes from the socket to the channel until EOF. Returns False if the channel ended first."""
    loop = asyncio.get_running_loop()
    try:
        while data := await loop.sock_recv(connection, CHUNK_BYTES):
            await channel.write(data)
    except ChannelError:
        return False
    channel.write_eof()
    return True


async def _to_socket(channel: Channel, connection: socket.socket) -> bool:
    """Copies bytes from the channel to the socket until EOF. Returns False if the socket broke first."""
    loop = asyncio.get_running_loop()
    while True:
        data = await channel.read()
        try:
            if not data:
                connection.shutdown(socket.SHUT_WR)
                return True
            await loop.sock_sendall(connection, data)
        except OSError:
            return False
