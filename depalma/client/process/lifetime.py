"""The open clients of this process, and what becomes of them when it forks or ends.

A program that ends waits for its futures, as it does with the standard executors. The difficulty is the order of
Python's shutdown. An ordinary atexit handler would run too late, because other handlers remove directories and stop
local clusters that the tasks still need. But those handlers may also submit calls, and children of multiprocessing run
no atexit handlers at all.

So `_at_end` runs several times: first from the hook of `threading` that `concurrent.futures` uses, which comes before
all atexit handlers, and finally after the last of these, for what they have submitted.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from depalma.client.executors import worker_exits
from depalma.client.output.console import is_notebook, say
from depalma.client.process.ctrl_c import is_ctrl_c
from depalma.client.process.weak_list import WeakList

if TYPE_CHECKING:
    from depalma.client.core import ClientCore

#: A program that waits at its end says so after this time, …
ANNOUNCE_S = 2.0
#: … and waits this long for a master that closes or cancels its jobs.
LAST_WORDS_S = 3.0


clients: WeakList[ClientCore] = WeakList()
ending = False  #: the program's own code is over
_is_worker = False  #: The jobs that its calls have submitted go on without it, so its end waits for no results.


def registered(client: ClientCore) -> ClientCore:
    """Registers a new client, so that the program's end waits for it and a fork resets it. Returns the client."""
    clients.add(client)
    return client


def open_clients() -> list[ClientCore]:
    """Returns the clients that are not closed, oldest first."""
    return [client for client in clients if not client.closed]


def is_late() -> bool:
    """Returns whether the caller is an atexit handler. No later hook may then send the calls that it leaves queued."""
    return ending and threading.current_thread() is threading.main_thread()


def send_all() -> None:
    """Sends all submitted calls and closes the jobs of executors, in a process that may exit without running Python's
    exit hooks.
    """
    for client in open_clients():
        client.flush(None, close_jobs=True)
        client.cancellations.wait()


def end_call() -> None:
    """Notes that this process is a worker, in which a call has ended."""
    global _is_worker
    _is_worker = True


def wait_for_workers(masters: Collection[str]) -> None:
    """Lets this program's private workers on a cluster exit, before that is stopped."""
    worker_exits.wait_on_leaving(lambda endpoints: not set(masters).isdisjoint(endpoints.urls), cluster_stops=True)


def cluster_stopped(masters: Collection[str]) -> None:
    """Notes that this program has stopped a cluster, so that the program's end does not wait for that cluster's
    futures.
    """
    for client in clients:
        if not set(masters).isdisjoint(client.endpoints.urls):
            client.keeps_quiet = True
            client.given_up = True


def _at_end() -> None:
    """Waits for all pending futures when the program ends, and closes the jobs of executors.

    After Ctrl-C it cancels those jobs instead, and names the other jobs, which go on.
    """
    global ending
    ending = True
    awaited = [client for client in open_clients() if not client.given_up]
    # A notebook that is restarted is killed if it lingers, and at a prompt the last error may be long ago.
    interactive = hasattr(sys, "ps1")
    interrupted = not interactive and is_ctrl_c(getattr(sys, "last_value", None))
    try:
        if not interrupted:
            _wait(awaited, for_results=not (is_notebook() or _is_worker))
    except BaseException as error:
        if not is_ctrl_c(error):
            raise
        interrupted = True
    if interrupted or is_notebook():
        worker_exits.forget_all()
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
        if (multiprocessing := sys.modules.get("multiprocessing")) and multiprocessing.parent_process():
            worker_exits.wait_on_leaving()  # No later hook may run here.
    except BaseException as error:
        if not is_ctrl_c(error):
            raise


def _wait(awaited: list[ClientCore], *, for_results: bool) -> None:
    """Waits until the clients' calls are sent, and with `for_results` until their futures are done.

    A client is given up if no master answers for its deadline.
    """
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
    """Stops waiting for a client after Ctrl-C, and cancels the jobs of its executors that have pending futures."""
    client.given_up = True
    for job in client.executor_jobs:
        if len(job.pending):
            job.cancel()


def _calls(awaited: list[ClientCore]) -> str:
    """Returns the number of pending calls as a text, such as `3 calls`."""
    count = sum(len(futures) for client in awaited for futures in client.pending())
    return f"{count:,} call{'' if count == 1 else 's'}"


def _after_fork() -> None:
    global _is_worker
    _is_worker = False
    for client in open_clients():
        client.after_fork()


class _AfterAllHandlers:
    """Runs `_at_end` after the last atexit handler.

    A handler that another one registers is never called, but atexit releases all handlers after the last, which
    triggers `__del__`.
    """

    process = os.getpid()

    def __call__(self) -> None:
        _at_end()

    def __del__(self) -> None:
        if os.getpid() == self.process:  # multiprocessing drops them when a child begins
            _at_end()
            with suppress(KeyboardInterrupt):
                worker_exits.wait_on_leaving()  # Until now, a handler might have needed their state.


atexit.register(_AfterAllHandlers())
try:
    # concurrent.futures uses this hook too. Children of multiprocessing run it, but no atexit handlers.
    threading._register_atexit(_at_end)  # type: ignore[attr-defined]
except RuntimeError:  # first imported by an atexit handler
    ending = True
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
