"""The open clients of this process, and what becomes of them when it forks or ends.

A program that ends waits for its futures, as with the standard executors. Like them it does so before the atexit
handlers run, which remove directories and stop local clusters; and once more after these, for what they have submitted.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
from collections.abc import Collection
from typing import TYPE_CHECKING

from depalma.client.console import is_notebook, say
from depalma.client.ctrl_c import is_ctrl_c
from depalma.client.weak_list import WeakList

if TYPE_CHECKING:
    from depalma.client.core import ClientCore

#: A program that waits at its end says so after this time, …
ANNOUNCE_S = 2.0
#: … and waits this long for a master that closes or cancels its jobs.
LAST_WORDS_S = 3.0


clients: WeakList[ClientCore] = WeakList()
ending = False  #: the program's own code is over


def registered(client: ClientCore) -> ClientCore:
    """Returns a new client, after arranging that the program's end waits for it and that a fork resets it."""
    clients.add(client)
    return client


def open_clients() -> list[ClientCore]:
    """Returns the clients that are not closed, oldest first."""
    return [client for client in clients if not client.closed]


def is_late() -> bool:
    """Returns whether this is an atexit handler: nothing may come after it that sends what it leaves."""
    return ending and threading.current_thread() is threading.main_thread()


def send_all() -> None:
    """Sends all that was submitted and closes executors' jobs, for a process that may end without Python's help."""
    for client in open_clients():
        client.flush(None, close_jobs=True)
        client.cancellations.wait()


def cluster_stopped(masters: Collection[str]) -> None:
    """Notes that this program has stopped a cluster: its end does not wait for it."""
    for client in clients:
        if not set(masters).isdisjoint(client.endpoints.urls):
            client.keeps_quiet = True
            client.given_up = True


def _at_end() -> None:
    global ending
    ending = True
    awaited = [client for client in open_clients() if not client.given_up]
    # A notebook that is restarted is killed if it lingers, and at a prompt the last error may be long ago.
    interactive = hasattr(sys, "ps1")
    interrupted = not interactive and is_ctrl_c(getattr(sys, "last_value", None))
    try:
        if not interrupted:
            _wait(awaited, for_results=not is_notebook())
    except BaseException as error:
        if not is_ctrl_c(error):
            raise
        interrupted = True
    try:
        for client in awaited:
            if interrupted:
                _interrupt(client)
            else:
                client.stream.notices.echo.finish()
            if not client.flush(LAST_WORDS_S, close_jobs=True) or not client.cancellations.wait(LAST_WORDS_S):
                client.given_up = True
        for client in clients if interrupted else ():
            client.tell_of_unfinished_jobs()
    except BaseException as error:
        if not is_ctrl_c(error):
            raise


def _wait(awaited: list[ClientCore], *, for_results: bool) -> None:
    announce_at = time.monotonic() + ANNOUNCE_S
    for client in awaited:
        while pending := [futures for futures in client.pending() if len(futures)]:
            if client.flush(0.1):
                if not for_results:
                    break
                if client.stream.down_s > client.connections.deadline_s:
                    say(f"no master answers; not waiting for {_calls([client])}, which the cluster has")
                    client.given_up = True
                    break
            if not pending[0].wait(0.1) and time.monotonic() > announce_at:
                say(f"waiting for {_calls(awaited)} before the program ends (Ctrl-C: do not wait)")
                announce_at = float("inf")


def _interrupt(client: ClientCore) -> None:
    client.given_up = True
    for job in client.executor_jobs:
        if len(job.pending):
            job.cancel()


def _calls(awaited: list[ClientCore]) -> str:
    count = sum(len(futures) for client in awaited for futures in client.pending())
    return f"{count:,} call{'' if count == 1 else 's'}"


def _after_fork() -> None:
    for client in open_clients():
        client.after_fork()


class _AfterAllHandlers:
    """An atexit handler that is registered by another one is not called. But all are dropped after the last."""

    process = os.getpid()

    def __call__(self) -> None:
        _at_end()

    def __del__(self) -> None:
        if os.getpid() == self.process:  # multiprocessing drops them when a child begins
            _at_end()


atexit.register(_AfterAllHandlers())
try:
    # What concurrent.futures uses. Children of multiprocessing run these, and no atexit handlers.
    threading._register_atexit(_at_end)  # type: ignore[attr-defined]
except RuntimeError:  # first imported by an atexit handler
    ending = True
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
