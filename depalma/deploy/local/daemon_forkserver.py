"""Starts the masters and agents of one local cluster by forks: what they all import is imported once.

Started by file name as `daemon_forkserver.py PADDING MODULE…`, with its socket to the cluster's program as descriptor
0. The padding makes room for the command line of a daemon. A message is one marshalled tuple: `("start", argv,
directory, environment, log file)` is answered by the pid, `("ended", pid)` by the exit code, None while the process
runs. The daemons outlive this process.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import marshal
import os
import signal
import socket
import sys
from types import ModuleType
from typing import NoReturn

_MESSAGE_BYTES = 1024 * 1024


def start(sock: socket.socket, argv: list[str], directory: str, environment: dict[str, str], log: str) -> bool:
    """Forks a daemon, and sends its pid over the socket. Returns True in the daemon, and False in the fork server."""
    pid = os.fork()
    if pid:
        sock.send(marshal.dumps(pid))
        return False
    sock.close()
    os.setsid()  # Ctrl-C in the program's terminal does not reach it
    signal.signal(signal.SIGINT, signal.default_int_handler)
    nothing, output = os.open(os.devnull, os.O_RDONLY), os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666)
    for source, target in ((nothing, 0), (output, 1), (output, 2)):
        os.dup2(source, target)
    os.close(nothing)
    os.close(output)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    show_as(argv)
    sys.argv = ["", *argv[3:]]
    return True


def show_as(argv: list[str]) -> None:
    """Overwrites this process's command line, so that `ps`, and agents that look for daemons, see the daemon's argv."""
    with open("/proc/self/stat", "rb") as file:
        # These fields are `arg_start` and `arg_end`, the addresses of the command line in memory.
        begin, end = map(int, file.read().rpartition(b")")[2].split()[45:47])
    text = b"\0".join(map(os.fsencode, argv))[: end - begin - 1]
    with contextlib.suppress(OSError), open("/proc/self/mem", "r+b", buffering=0) as memory:  # some sandboxes refuse it
        memory.seek(begin)
        memory.write(text.ljust(end - begin, b"\0"))


def program(name: str) -> ModuleType:
    """Imports the module that `python -m NAME` would run."""
    module = importlib.import_module(name)
    return importlib.import_module(f"{name}.__main__") if hasattr(module, "__path__") else module


def run(module: str) -> NoReturn:
    """Runs a daemon's `main` and exits.

    It skips interpreter shutdown, which would copy every page shared by the fork.
    """
    try:
        code = program(module).main()
    except SystemExit as leaving:
        code = leaving.code
    sys.stderr.flush()
    os._exit(code or 0)


def ended(pid: int) -> int | None:
    """Reaps a daemon and returns its exit code, or returns None while it runs."""
    done, status = os.waitpid(pid, os.WNOHANG)
    return os.waitstatus_to_exitcode(status) if done else None


def main() -> None:
    """Serves until the program closes the socket; in a forked process it runs the daemon instead."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    sock = socket.socket(fileno=os.dup(0))
    gc.disable()  # imports make hardly any garbage
    for name in sys.argv[2:]:
        program(name)
    gc.freeze()  # the daemons share this memory as long as they do not write to it
    gc.enable()
    while data := sock.recv(_MESSAGE_BYTES):
        what, *arguments = marshal.loads(data)
        if what == "ended":
            sock.send(marshal.dumps(ended(*arguments)))
        elif start(sock, *arguments):
            run(arguments[0][2])


if __name__ == "__main__":
    main()
