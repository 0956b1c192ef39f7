"""The servers for tests/system/test_like_direct_connection.py: `python tcp_server.py PORT [once]`.

The first line of a connection names what is done with it. With `once`, the server exits after one connection.
"""

import contextlib
import hashlib
import os
import random
import signal
import socket
import struct
import sys
import threading

notes = []


def rest_of(connection):
    digest = hashlib.sha256()
    try:
        while data := connection.recv(1 << 16):
            digest.update(data)
    except OSError as error:
        return type(error).__name__
    return digest.hexdigest()


def serve(connection):
    line = b""
    while not line.endswith(b"\n") and (byte := connection.recv(1)):
        line += byte
    verb, size = line.decode().split() or ("", "0")
    with connection:
        answer = random.Random(0).randbytes(int(size))
        if verb == "fill":  # It leaves as much in the buffers as they take, and says how much that was.
            connection.settimeout(0.5)
            sent = 0
            with contextlib.suppress(TimeoutError):
                while sent < len(answer):
                    sent += connection.send(answer[sent : sent + (1 << 16)])
            os.write(1, b"%d\n" % sent)
        else:
            connection.sendall(answer)
        if verb == "digest":
            connection.sendall(rest_of(connection).encode())
        elif verb in ("note", "shut"):
            if verb == "shut":
                connection.shutdown(socket.SHUT_WR)
            notes.append(rest_of(connection))
        elif verb == "notes":
            connection.sendall(notes.pop().encode() if notes else b"")
        elif verb == "peer":
            connection.sendall(b"%d" % connection.getpeername()[1])
        elif verb == "reset":
            connection.recv(1)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif verb == "crash":
            os.kill(os.getpid(), signal.SIGKILL)
    if verb in ("last", "fill"):
        os._exit(0)


with socket.create_server(("127.0.0.1", int(sys.argv[1]))) as listener:
    os.write(1, b"%d\n" % listener.getsockname()[1])
    while "once" not in sys.argv:
        threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
    only = listener.accept()[0]
serve(only)
