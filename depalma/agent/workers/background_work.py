"""Names the work that a call has left running, which is then stopped.

A Python program would wait for it at its exit. A worker cannot, since a thread that polls would hold its slot for ever.
Daemons, idle threads of pools and the helpers of libraries are not named, because nothing is lost with them.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from time import monotonic, sleep  # by name: a task may patch the module
from types import FrameType

from depalma.agent.monitor import process_tree

#: A thread may be about to end, or to take an item that its pool has just got.
_SETTLES_S, _LOOK_S = 0.1, 0.002
#: In the command lines of the helper processes that libraries keep until the program ends.
_HELPERS = rb"from multiprocessing\.|loky\.backend|compile_worker"
_KEPT_FOR_REUSE = ("LokyProcess-", "SyncManager-")
_MOST_NAMES = 3


def warning_of(names: list[str]) -> str:
    """Returns the warning about what the other functions of this module have named."""
    listed = ", ".join(names[:_MOST_NAMES])
    return f"the call has left work running, which is stopped: {listed}. Wait for it in the function"


def threads() -> list[str]:
    """Names the busy threads of this process. If there are any, this takes a moment."""
    threading = sys.modules.get("threading")
    if threading is None:
        return []
    others = [one for one in threading.enumerate() if not one.daemon and one is not threading.current_thread()]
    # The thread that manages a pool of processes, such as joblib's, does no work of its own.
    busy = others = [one for one in others if type(one).__name__ != "_ExecutorManagerThread"]
    until_s = monotonic() + _SETTLES_S
    while busy and monotonic() < until_s:
        sleep(_LOOK_S)
        frames = sys._current_frames()
        busy = [one for one in others if one.ident in frames and not _waits_in_pool(frames[one.ident])]
    return [f"the thread {one.name}" for one in busy]


def _waits_in_pool(innermost: FrameType) -> bool:
    """Returns whether a thread idles in a `ThreadPoolExecutor`. If Python renames that loop, we only warn too often."""
    return (innermost.f_globals.get("__name__"), innermost.f_code.co_name) == ("concurrent.futures.thread", "_worker")


def processes() -> list[str]:
    """Names the living children that `multiprocessing` has started, except managers and the pool of joblib."""
    multiprocessing = sys.modules.get("multiprocessing")
    listed = multiprocessing.active_children() if multiprocessing else []
    living = [one for one in listed if process_tree.would_go_on(one.pid)]  # It also lists those that we have reaped.
    return [f"the process {one.name}" for one in living if not one.daemon and not one.name.startswith(_KEPT_FOR_REUSE)]


def programs(pids: Iterable[int]) -> list[str]:
    """Names those of these children that run another program than this process."""
    names = set()
    for pid in filter(process_tree.would_go_on, pids):
        found = process_tree.stat(pid)
        may_hang = found is None or found.state == "D"
        command = b"" if may_hang else process_tree.read(f"/proc/{pid}/cmdline")
        if command != process_tree.read("/proc/self/cmdline") and not re.search(_HELPERS, command):
            names.add(f"the program {process_tree.name(pid)}")
    return sorted(names)


def children() -> set[int]:
    """Returns the children of this process."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # much cheaper than reading /proc
    except ChildProcessError:
        return set()
    return set(process_tree.children(os.getpid()))
