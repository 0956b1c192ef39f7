"""Starts the first process of a sandbox, and kills it when the lease is over or the agent's monitor is gone.

The lifeline is a pipe from that monitor, as standard input. It carries each deadline of the lease, and closing it is
the order to kill: the monitor may not signal the processes of another account. Standard library only; the root helper
contains this file (`run_as.py`).
"""

from __future__ import annotations

import os
import select
import signal
import struct
import time
from collections.abc import Callable
from typing import NoReturn

from depalma.agent.monitor.namespaces import call

#: Until when the sandbox may live (CLOCK_BOOTTIME).
DEADLINE = struct.Struct("<d")
EXIT_EXPIRED = 3
#: The clock may jump over a deadline while the machine sleeps; this is how soon it is looked at again.
_LOOK_S = 0.2
_DIES_WITHIN_S = 1.0
_READ_BYTES = 1 << 20  #: more than a pipe holds: after a pause it must not act on an old deadline
_PR_SET_PDEATHSIG, _PR_SET_NO_NEW_PRIVS = 1, 38


def run(confine: Callable[[], None], argv: list[str], environment: dict[str, str]) -> int:
    """Runs a program in a child that has called `confine`, and kills it when the lifeline closes or runs out.

    Returns the exit code for the calling process.
    """
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    wakeup, waker = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.signal(signal.SIGCHLD, lambda number, frame: None)
    signal.set_wakeup_fd(waker, warn_on_full_buffer=False)
    child = os.fork()
    if child == 0:
        _become(confine, argv, environment)
    until_s = time.clock_gettime(time.CLOCK_BOOTTIME)  # the first deadline is in the pipe already
    while not os.waitpid(child, os.WNOHANG)[0]:
        left_s = until_s - time.clock_gettime(time.CLOCK_BOOTTIME)
        ready = select.select([0, wakeup], [], [], max(0.0, min(left_s, _LOOK_S)))[0]
        if wakeup in ready:
            os.read(wakeup, _READ_BYTES)
        if 0 in ready:
            data = os.read(0, _READ_BYTES)
            if len(data) < DEADLINE.size:
                _kill(child)
                break
            (until_s,) = DEADLINE.unpack(data[-DEADLINE.size :])
        elif not left_s > 0:
            _kill(child)
            return EXIT_EXPIRED
    return 0


def _kill(child: int) -> None:
    """Kills the child and waits a second for it. What still hangs in the kernel is inherited by the agent's monitor."""
    os.kill(child, signal.SIGKILL)
    end_s = time.monotonic() + _DIES_WITHIN_S
    while not os.waitpid(child, os.WNOHANG)[0] and time.monotonic() < end_s:
        time.sleep(0.002)


def _become(confine: Callable[[], None], argv: list[str], environment: dict[str, str]) -> NoReturn:
    """Runs in the forked child: confines it and executes the program.

    Nothing may be imported here, nor a traceback printed. In the root helper, the agent chooses which files this
    process sees.
    """
    try:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.chdir("/")
        os.setpgid(0, 0)  # or a signal to its group would reach the processes outside
        call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        confine()
        call("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)  # after a change of the account, which clears it
        os.execve(argv[0], argv, environment)
    except Exception as error:
        os.write(2, os.fsencode(f"{error}\n"))
    finally:
        os._exit(1)
