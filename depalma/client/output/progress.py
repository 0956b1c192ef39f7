"""A progress bar for a job or for futures: in a notebook, at a terminal, or as lines in a log."""

from __future__ import annotations

import queue
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from typing import Any, NamedTuple

from depalma.client.jobs import calls
from depalma.client.jobs.handles import JobHandle
from depalma.client.output import notebook_display as display
from depalma.client.output.progress_bar import ProgressBar
from depalma.errors import DepalmaError, NoLeader
from depalma.model import FINAL_STATES, TaskCounts

PERIOD_S = 0.2


class _Step(NamedTuple):
    """What the bar shows at one moment."""

    counts: TaskCounts
    note: str = ""
    is_last: bool = False
    fraction: float | None = None  #: by the reports of the tasks


def progress(work: JobHandle | Future[Any] | Iterable[Future[Any]], timeout: float | None = None) -> None:
    """Shows a progress bar until a job, or all of the futures, have ended; failed tasks are counted, not raised.

    The bar of a job follows what its tasks tell by `depalma.report`, and shows the estimated time left.
    Interrupting it leaves the work alone. Errors: TimeoutError; NoLeader after the client's `patience_s`.
    """
    if isinstance(work, JobHandle):
        title, steps = f"Job {work.id}", _steps_of_job(work)
    else:
        title, steps = "Calls", _steps_of_futures(_futures(work))
    began = time.monotonic()
    with ProgressBar(stays=True) as bar:
        for step in steps:
            elapsed_s = time.monotonic() - began
            note = f"({elapsed_s:.0f} s) {step.note}".strip()
            done = display.ended(step.counts) / max(1, step.counts.total) if step.fraction is None else step.fraction
            html = display.bar_html(title, step.counts, note, step.fraction)
            bar.draw(title, done, f"{display.counts_text(step.counts)} {note}", html=html)
            if step.is_last:
                return
            if timeout is not None and elapsed_s >= timeout:
                raise TimeoutError(f"{display.counts_text(step.counts)} after {timeout:g} s")


def _futures(work: object) -> set[Future[Any]]:
    """Returns one future, or an iterable of them, as a set. Errors: TypeError for anything else."""
    futures = set()
    for future in work if isinstance(work, Iterable) else [work]:
        if not isinstance(future, Future):
            raise TypeError(f"progress: {type(future).__name__} given; allowed: a job of Client, or futures of submit")
        futures.add(future)
    return futures


def _steps_of_job(job: JobHandle) -> Iterator[_Step]:
    """Polls a job and yields its progress.

    Without a leader it shows what a follower knows, and it raises NoLeader only after `patience_s` without any master.
    """
    counts, heard_at = _counts(job._count or 0), time.monotonic()
    yield _Step(counts)
    while True:
        view = display.glance(job._core.connections, calls.job(job.id))  # only the leader knows what tasks report
        if isinstance(view, DepalmaError):
            view = display.glance(job._core.connections, calls.job_as_known(job.id))
        if not isinstance(view, DepalmaError):
            counts, heard_at = view.tasks, time.monotonic()
            yield _Step(counts, display.job_note(view), view.state in FINAL_STATES, display.reported_fraction(view))
        elif not isinstance(view, NoLeader):
            job.view()  # raises, unless it was a master that lags behind
        elif time.monotonic() - heard_at > job._core.stream.patience_s:
            raise view
        else:
            yield _Step(counts, str(view))
        time.sleep(PERIOD_S)


def _steps_of_futures(futures: set[Future[Any]]) -> Iterator[_Step]:
    """Yields every PERIOD_S how many of the futures have succeeded, failed or were cancelled."""
    done: queue.SimpleQueue[Future[Any]] = queue.SimpleQueue()
    for future in futures:
        future.add_done_callback(done.put)
    tally = {"succeeded": 0, "failed": 0, "cancelled": 0}
    while True:
        while not done.empty():
            future = done.get()
            if future.cancelled():
                outcome = "cancelled"
            elif future.exception() is None:
                outcome = "succeeded"
            else:
                outcome = "failed"
            tally[outcome] += 1
        counts = _counts(len(futures), **tally)
        yield _Step(counts, is_last=not counts.queued)
        time.sleep(PERIOD_S)


def _counts(total: int, succeeded: int = 0, failed: int = 0, cancelled: int = 0) -> TaskCounts:
    """Returns the counts of tasks for a bar, in which all that have not ended count as queued."""
    return TaskCounts(total, total - succeeded - failed - cancelled, 0, succeeded, failed, cancelled, 0)
