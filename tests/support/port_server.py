"""A TCP server for tasks: `python port_server.py PORT [ADDRESS]`. The first line of a connection says what it does."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import sys
import threading

_BLOCK = bytes(256 * 1024)
_flooded_bytes = [0]


def serve(connection: socket.socket) -> None:
    """Answers one connection."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with contextlib.suppress(OSError), connection, connection.makefile("rb") as file:
        match file.readline().strip():
            case b"who":
                connection.sendall("{DEPALMA_JOB_ID}.{DEPALMA_TASK_INDEX} {DEPALMA_HOST}".format(**os.environ).encode())
            case b"echo":
                while data := file.read1(len(_BLOCK)):
                    connection.sendall(data)
            case b"count":
                connection.sendall(b"%d" % sum(map(len, iter(lambda: file.read1(len(_BLOCK)), b""))))
            case b"flood":
                while True:
                    _flooded_bytes[0] += connection.send(_BLOCK)
            case b"flooded":
                connection.sendall(b"%d" % _flooded_bytes[0])
            case b"connections":
                connection.sendall(b"%d" % (threading.active_count() - 1))
            case b"reset":
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def main(port: str, address: str = "127.0.0.1") -> None:
    """Serves until it is killed."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.create_server((address, int(port)), family=family, backlog=512) as listener:
        while True:
            threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
