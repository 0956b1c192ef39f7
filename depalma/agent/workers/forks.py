"""What a fork inherits and what it does not: modules, threads, open files."""

from __future__ import annotations

import _thread
import gc
import itertools
import os
import signal
import sys
import time
import warnings
from contextlib import suppress

from depalma.agent.monitor import process_tree
from depalma.agent.workers.random_state import reseed_after_fork

#: jemalloc, which comes with Arrow and so with pandas, knows that a fork has lost its thread.
_DISPENSABLE_THREADS = frozenset({b"jemalloc_bg_thd"})
#: A thread that was joined is still listed for a moment.
_THREADS_END_S = 0.2


def after_fork() -> None:
    """Prepares a forked process. It should write to little of the memory that it inherits: each such page is copied.

    So inherited objects are taken out of garbage collection, which would write to every one (80 ms with scikit-learn).
    """
    gc.freeze()
    reseed_after_fork()


def newest_module() -> str:
    """Returns the module that was imported last."""
    return next(reversed(sys.modules))


def new_modules(since: str) -> list[tuple[str, str]]:
    """Returns the name and file of each module that was imported after the module `since`.

    Older modules are not touched, since changing their reference counts would copy pages in a forked process.
    """
    found = []
    for name in list(itertools.takewhile(lambda name: name != since, reversed(sys.modules))):
        spec = getattr(sys.modules.get(name), "__spec__", None)
        if name != "__main__" and spec is not None:
            found.append((name, str(getattr(spec, "origin", "") or "")))
    return found[::-1]


def would_lose_threads() -> bool:
    """Returns whether this process has threads, of Python or native, for which a fork of it would wait in vain."""
    if _thread._count():
        return True
    if not _has_other_threads():
        return False
    # A library that is prepared for forks, like OpenBLAS, ends its threads before each and starts them again when it
    # needs them. OpenMP, XLA and polars do not. Only a fork tells the two kinds apart.
    with warnings.catch_warnings(action="ignore"):
        child = os.fork()
        if child == 0:
            os._exit(0)
    os.kill(child, signal.SIGKILL)  # A library's fork handler may hang in it.
    os.waitpid(child, 0)
    deadline = time.monotonic() + _THREADS_END_S
    while _has_other_threads():
        if time.monotonic() > deadline:
            return True
        time.sleep(0.002)
    return False


def _has_other_threads() -> bool:
    names = [process_tree.read(f"/proc/self/task/{thread}/comm").strip() for thread in os.listdir("/proc/self/task")]
    return sum(name not in _DISPENSABLE_THREADS for name in names) > 1


def open_files() -> list[str]:
    """Returns what each descriptor of this process refers to: a path, `pipe:[7]`, `socket:[8]`."""
    targets = []
    for fd in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # One of them was that of the listing.
            targets.append(os.readlink(f"/proc/self/fd/{fd}"))
    return targets
