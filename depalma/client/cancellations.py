"""Tells the cluster of cancelled futures: many in one request, and in the background, since a future may be cancelled
on an event loop."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from depalma.client import calls
from depalma.client.api_call import ApiCall
from depalma.client.background import ThreadPool
from depalma.errors import DepalmaError, Rejected

log = logging.getLogger("depalma")
Run = Callable[[ApiCall[Any]], Any]


class Cancellations:
    """The cancellations that one client has still to send."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # the garbage collector cancels too, when it ends the iterator of a map
        self._unsent: dict[int, set[int] | None] = {}  #: job → tasks; None: all of it
        self._sender = ThreadPool(1, "depalma-cancel")
        self.refused: set[int] = set()  #: jobs with cancelled futures whose tasks go on, as a master is too old

    def add(self, run: Run, job: int, task: int | None = None) -> None:
        """Cancels a task, or a whole job, soon."""
        with self._lock:
            first = not self._unsent
            if task is None:
                self._unsent[job] = None
            elif (tasks := self._unsent.setdefault(job, set())) is not None:
                tasks.add(task)
        if first:
            self._sender.submit(partial(self._send, run))

    def wait(self, timeout_s: float | None = None) -> bool:
        """Returns whether all were answered in time."""
        return self._sender.wait(timeout_s)

    def _send(self, run: Run) -> None:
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
        try:
            run(calls.cancel(jobs))
        except Rejected as error:
            if error.code != "unknown_job":
                raise
            for job in jobs if len(jobs) > 1 else ():  # one that is forgotten must not spare the others
                self._cancel_jobs(run, [job])

    def _cancel_tasks(self, run: Run, job: int, tasks: list[int]) -> None:
        try:
            for start in range(0, len(tasks), calls.CANCEL_AT_ONCE):
                run(calls.cancel_tasks([f"{job}.{task}" for task in tasks[start : start + calls.CANCEL_AT_ONCE]]))
        except Rejected as error:
            if error.code == calls.OLD_MASTERS:
                self.refused.add(job)
            elif error.code != "unknown_job":
                raise
