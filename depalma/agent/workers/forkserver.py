"""The fork server: a process that has imported only Depalma and cloudpickle, and forks new workers.

Started by file name as `forkserver.py DIRECTORY CODE_DIR OUTPUT_LIMIT_BYTES RESULT_LIMIT_BYTES`, with its socket to the
agent as descriptor 3. A worker is forked twice, so that it becomes a child of the monitor, which is told by the agent.
It returns from the server's loop before it serves, so that it ends as any Python program does.
"""

from __future__ import annotations

import array
import contextlib
import gc
import marshal
import os
import socket
import sys
from typing import Any

if "depalma" not in sys.modules:  # Started by file name.
    # Depalma must be the agent's, even if this Python has another. For all else, this Python's own packages come first.
    package_root = sys.path[0] = os.path.abspath(f"{__file__}/../../../..")
    import depalma  # noqa: F401

    sys.path[0] = os.devnull  # `prepare` puts the code tree here.
    if package_root not in sys.path:
        sys.path.append(package_root)

from depalma.agent.monitor import process_tree
from depalma.agent.workers.messages import MESSAGE_BYTES
from depalma.agent.workers.worker import Worker, import_for_forks, prepare


class ForkServer:
    """Forks workers for the agent. `limits`: of output and of results, in bytes."""

    def __init__(self, sock: socket.socket, root: str, limits: tuple[int, int]) -> None:
        self.sock = sock
        self.root = root
        self.limits = limits

    def serve(self) -> Worker | None:
        """Returns None when the agent closes the socket. In each forked process, it returns the new worker."""
        self._say("ready")
        while True:
            data, ancillary, _, _ = self.sock.recvmsg(MESSAGE_BYTES, socket.CMSG_SPACE(4), socket.MSG_CMSG_CLOEXEC)
            if not data:
                return None
            _, number, key = marshal.loads(data)
            if worker := self._fork(number, key, array.array("i", ancillary[0][2])[0]):
                return worker

    def _say(self, *message: Any) -> None:
        self.sock.send(marshal.dumps(message))

    def _fork(self, number: int, key: int, fd: int) -> Worker | None:
        """Forks a worker on the socket `fd`, and tells the agent its process id and start time.

        The middle process of a double fork exits at once, so that the worker becomes a child of the monitor.
        """
        reading, writing = os.pipe()
        # The worker begins once the agent was told: if this process dies before that, another worker takes its place.
        told, tell = os.pipe()
        middle = os.fork()
        if middle == 0:
            try:
                os.close(reading)
                os.close(tell)
                if os.fork() == 0:
                    return self._become_worker(number, key, fd, writing, told)
            except OSError:
                os._exit(1)
            os._exit(0)
        os.close(writing)
        os.close(told)
        os.close(fd)
        pid, start = map(int, (os.read(reading, 64) or b"0 0").split())
        os.close(reading)
        os.waitpid(middle, 0)
        self._say("forked", number, pid, start)
        with contextlib.suppress(BrokenPipeError):
            os.write(tell, b".")
        os.close(tell)
        return None

    def _become_worker(self, number: int, key: int, fd: int, writing: int, told: int) -> Worker:
        """Runs in the new worker: tells the fork server its id, and waits until the agent knows it."""
        os.setsid()
        # The session exists before anybody knows the process, and its start time is known however soon it dies.
        own = process_tree.stat(os.getpid())
        os.write(writing, b"%d %d" % (os.getpid(), own.start if own is not None else 0))
        os.close(writing)
        self.sock.close()
        if not os.read(told, 1):
            os._exit(0)
        os.close(told)
        monitor = os.environ[process_tree.MARKER].partition(":")[0]
        os.environ[process_tree.MARKER] = f"{monitor}:{key}"
        gc.freeze()
        sock = socket.socket(fileno=fd)
        sock.setblocking(True)
        return Worker(sock, self.root, str(number), *self.limits)


def main() -> None:
    """Entry: `forkserver.py DIRECTORY CODE_DIR OUTPUT_LIMIT_BYTES RESULT_LIMIT_BYTES`."""
    root, code_dir, output_bytes, result_bytes = sys.argv[1:5]
    prepare(code_dir)
    import_for_forks()
    sock = socket.socket(fileno=3)
    sock.setblocking(True)
    os.set_inheritable(3, False)
    worker = ForkServer(sock, root, (int(output_bytes), int(result_bytes))).serve()
    if worker is not None:
        worker.serve()


if __name__ == "__main__":
    main()
