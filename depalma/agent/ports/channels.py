"""The host's end of a forwarded connection: it connects a channel to a port of a task."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import os
import socket
import struct

from depalma.agent.core.events import LocalAttempt
from depalma.common.streams import tcp
from depalma.common.streams.channels import LAST_ANSWERS_S, Channel, Channels
from depalma.common.streams.stream import Stream
from depalma.model.attempts.ports import port_number

#: A server that is told to listen on `localhost` may take either.
_LOOPBACK = ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"))
#: A connection waits only while the server's backlog is full.
_CONNECT_S = 60.0
#: The socket of a dead server delivers its remaining data at once, so one that stays silent for so many polls belongs
#: to a program outside the task. Polls are counted, not timed, as the agent may have been stopped itself.
_SILENT_LOOKS, _LOOK_S = 100, 0.05
_LISTEN = "0A"


async def serve(attempt: LocalAttempt, channel: Channel, *, is_guest: bool) -> None:
    """Carries one connection to the port whose name or number the channel has, or closes it with the reason.

    A number gives no new right: whoever may enter a task can reach the host's loopback from there. A guest may
    not enter it, and so gets only the ports that the job has declared.
    """
    task = "task {}.{}".format(*attempt.ref)
    if is_guest and channel.target not in attempt.ports:
        channel.close(f"{task} shares only these ports: {', '.join(attempt.ports)}")
        return
    port = attempt.ports.get(channel.target) or port_number(channel.target)
    if port is None:
        channel.close(f"{task} has no port {channel.target[:40]!r}")
        return
    if channel.only_asks and await asyncio.to_thread(_is_listening, port):
        channel.accept()  # A server that takes one connection only would have spent it on this question.
        return
    where = f"port {channel.target} (localhost:{port})" if channel.target in attempt.ports else f"localhost:{port}"
    try:
        async with asyncio.timeout(_CONNECT_S):
            connection = await _connect(port)
    except ConnectionRefusedError:
        channel.close(f"nothing listens on {where} of {task}")
    except OSError as error:
        channel.close(f"{where} of {task} cannot be reached: {os.strerror(error.errno or errno.ETIMEDOUT)}")
    else:
        channel.accept()
        await tcp.join(connection, channel)


async def finish_after_last_answers(stream: Stream, channels: Channels, reason: str) -> None:
    """Finishes the tunnel of an ended attempt when its servers' sockets are empty, or after `LAST_ANSWERS_S`.

    The kernel keeps what a server has sent before it exited, and the windows of the channels still hold.
    """
    silent_looks, written_bytes = 0, 0
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LAST_ANSWERS_S):
            while silent_looks < _SILENT_LOOKS and not stream.over.is_set():
                if not (sending := [each for each in channels.by_number.values() if each.may_write]):
                    break
                before, written_bytes = written_bytes, sum(each.written_bytes for each in sending)
                is_busy = written_bytes != before or any(each.is_held_up for each in sending)
                silent_looks = 0 if is_busy else silent_looks + 1
                await asyncio.sleep(_LOOK_S)
    stream.finish(reason)


async def _connect(port: int) -> socket.socket:
    """Connects to a port on localhost, by IPv4 or else IPv6. Errors: the OSError of IPv4, as IPv6 may be absent."""
    errors = []
    for family, address in _LOOPBACK:
        try:
            return await _connect_to(family, address, port)
        except OSError as error:
            errors.append(error)
    raise errors[0]


async def _connect_to(family: int, address: str, port: int) -> socket.socket:
    connection = socket.socket(family)
    try:
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, (address, port))
    except BaseException:
        connection.close()
        raise
    return connection


def _is_listening(port: int) -> bool:
    """Returns whether the kernel's tables show a server on this port of localhost.

    The server does not notice this look. Only a connection can prove that there is none.
    """
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError), open(table, encoding="ascii") as lines:
            next(lines, None)
            for line in lines:
                _, local, _, state, *_ = line.split()
                if state != _LISTEN:  # Listeners come first, and a busy host has many more lines.
                    break
                address, _, number = local.partition(":")
                if int(number, 16) == port and _takes_localhost(address):
                    return True
    return False


def _takes_localhost(digits: str) -> bool:
    """Returns whether an address in the hexadecimal form of /proc/net/tcp is localhost or the wildcard."""
    words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
    address = ipaddress.ip_address(b"".join(struct.pack("=I", word) for word in words))
    return address.is_unspecified or str(address) in ("127.0.0.1", "::1")
