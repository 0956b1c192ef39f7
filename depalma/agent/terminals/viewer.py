"""`viewer.py SOCKET`: lends the terminal of an exec session to the task's terminal server. Standard library only.

It tells the server when that terminal is resized, and exits with the one byte that the server answers.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import time

_SERVER_STARTS_WITHIN_S = 30.0


def main(path: str) -> int:
    """Lends this terminal to the server at `path`, and exits with the server's code (model/protocols/terminals.py)."""
    os.chdir(os.path.dirname(path))  # the path of a socket must be short
    give_up_s = time.monotonic() + _SERVER_STARTS_WITHIN_S
    with socket.socket(socket.AF_UNIX) as server:
        while error := server.connect_ex(os.path.basename(path)):
            if time.monotonic() > give_up_s:
                sys.exit(f"the task's terminal cannot be reached: {os.strerror(error)}\r")
            time.sleep(0.02)
        try:
            socket.send_fds(server, [b"\0"], [0])
            signal.signal(signal.SIGWINCH, lambda *_: server.send(b"\0"))
            signal.raise_signal(signal.SIGWINCH)  # one may have come just before
            os._exit(int.from_bytes(server.recv(1)))  # the server takes the end of the socket for that of this process
        except ConnectionError:  # the task is ending
            return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
