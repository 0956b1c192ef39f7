"""Cancels the tasks of cancelled futures on the cluster.

The requests are batched and sent by a background thread, because `Future.cancel` may be called on an event loop and
must not block.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from depalma.client.api_call import ApiCall
from depalma.client.jobs import calls
from depalma.client.process.background import ThreadPool
from depalma.client.routes import job_control
from depalma.errors import DepalmaError, Rejected

log = logging.getLogger("depalma")
Run = Callable[[ApiCall[Any]], Any]


class Cancellations:
    """The cancellations that one client has still to send."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # the garbage collector cancels too, when it ends the iterator of a map
        self._unsent: dict[int, set[int] | None] = {}  #: job → tasks; None: all of it
        self._sender = ThreadPool(1, "depalma-cancel")

    def add(self, run: Run, job: int, task: int | None = None) -> None:
        """Queues the cancellation of a task, or without `task` of a whole job, for the background thread."""
        with self._lock:
            first = not self._unsent
            if task is None:
                self._unsent[job] = None
            elif (tasks := self._unsent.setdefault(job, set())) is not None:
                tasks.add(task)
        if first:
            self._sender.submit(partial(self._send, run))

    def wait(self, timeout_s: float | None = None) -> bool:
        """Waits until all queued cancellations were sent. Returns False after the timeout."""
        return self._sender.wait(timeout_s)

    def _send(self, run: Run) -> None:
        """Sends all queued cancellations in batches. A failure is only logged, since nobody waits for the outcome."""
        with self._lock:
            unsent, self._unsent = self._unsent, {}
        jobs = [job for job, tasks in unsent.items() if tasks is None]
        try:
            for start in range(0, len(jobs), calls.CANCEL_AT_ONCE):
                self._cancel_jobs(run, jobs[start : start + calls.CANCEL_AT_ONCE])
            for job, tasks in unsent.items():
                if tasks:
                    self._cancel_tasks(run, job, sorted(tasks))
        except DepalmaError as error:
            log.warning("depalma: cancelled calls may still run (`depalmactl jobs` lists them): %s", error)

    def _cancel_jobs(self, run: Run, jobs: list[int]) -> None:
        """Cancels jobs in one request.

        One unknown job makes the masters refuse them all, so they are then retried one by one.
        """
        try:
            run(job_control.cancel(jobs))
        except Rejected as error:
            if error.code != "unknown_job":
                raise
            for job in jobs if len(jobs) > 1 else ():
                self._cancel_jobs(run, [job])

    def _cancel_tasks(self, run: Run, job: int, tasks: list[int]) -> None:
        """Cancels tasks of one job."""
        try:
            for start in range(0, len(tasks), calls.CANCEL_AT_ONCE):
                run(job_control.cancel_tasks([f"{job}.{task}" for task in tasks[start : start + calls.CANCEL_AT_ONCE]]))
        except Rejected as error:
            if error.code != "unknown_job":
                raise
