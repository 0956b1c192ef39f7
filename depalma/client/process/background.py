"""The client's threads, which also work while the program ends.

`ThreadPoolExecutor` refuses work in atexit handlers, and cannot even be imported there. Early releases of Python 3.12
start no thread at all then: the work is done by whoever asks for it.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable


class _ClientThread(threading.Thread):
    """Marks the client's own threads, so that `in_background` can recognise them."""


def start_thread(work: Callable[[], None], name: str) -> threading.Thread | None:
    """Returns a daemon thread that does the work; None if the interpreter starts no more threads."""
    thread = _ClientThread(target=work, name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError:
        return None
    return thread


def in_background() -> bool:
    """Returns whether the caller runs in one of the client's threads, as a future's callback does.

    Such code must not wait for other futures, which this very thread may have to complete.
    """
    return isinstance(threading.current_thread(), _ClientThread)


class ThreadPool:
    """Runs work in order of submission, in up to `size` threads. A thread exits when it has had none for `linger_s`."""

    def __init__(self, size: int, name: str, linger_s: float = 0.0) -> None:
        self._linger_s = linger_s
        self._size = size
        self._name = name
        self._changed = threading.Condition()
        self._queue: deque[Callable[[], None]] = deque()
        self._threads = 0
        self._closed = False

    def submit(self, work: Callable[[], None]) -> None:
        """Queues the work, or runs it in the caller's thread if no thread can be started.

        Errors: RuntimeError after `shutdown`.
        """
        with self._changed:
            if self._closed:
                raise RuntimeError("the client is closed")
            self._queue.append(work)
            if self._threads >= self._size:
                self._changed.notify_all()
                return
            self._threads += 1
        if start_thread(self._work, self._name) is None:
            self._work()

    def wait(self, timeout_s: float | None = None) -> bool:
        """Waits until all queued work is done. Returns False after the timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._threads, timeout_s)

    def shutdown(self, wait: bool = True) -> None:
        """Refuses further work, and with `wait` lets the queued work finish."""
        self._closed = True
        if wait:
            self.wait()

    def _work(self) -> None:
        """Runs queued work in one of the pool's threads, and returns when no more comes."""
        while True:
            with self._changed:
                if not self._changed.wait_for(lambda: self._queue, self._linger_s):
                    self._threads -= 1
                    self._changed.notify_all()
                    return
                work = self._queue.popleft()
            try:
                work()
            except BaseException:  # A bug, or sys.exit in a callback. The remaining work must still run.
                sys.excepthook(*sys.exc_info())
            del work
