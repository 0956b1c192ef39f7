"""Copies both streams of a job's only task while it runs, as `run` and `srun` do."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, BinaryIO

from depalma.client.routes import job_output
from depalma.client.routes import jobs as job_routes
from depalma.ctl.follow_output import follow_task
from depalma.ctl.render.job_ending import FINAL
from depalma.ctl.session import CliSession
from depalma.ctl.waiting import WaitingNotice
from depalma.errors import DepalmaError

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson


#: A job that ends within this time needs no threads and no further connections.
_AT_ONCE_S = 0.05
#: This much fits into any pipe's buffer, so writing one stream cannot block while the reader waits for the other.
_SHORT_BYTES = 4096
#: How often to check whether the reader of our output is gone.
_SLICE_S = 1.0


def copy_until_final(
    session: CliSession, job: int, sinks: Mapping[str, BinaryIO], task: int = 0
) -> tuple[JobViewJson, list[str]]:
    """Copies a task's output to `sinks` until the job has ended, and returns its last view and the output's gaps.

    `sinks` has a file for each stream. Threads write to them, so they must come from `standard_streams.unbuffered`.
    Errors: OSError of a sink, DepalmaError.
    """
    view = session.run(job_routes.job_when_over(job, _AT_ONCE_S))
    if view["state"] in FINAL and _copy_if_short(session, f"{job}.{task}", sinks):
        return view, []
    pumps = [_Pump(session, f"{job}.{task}", stream, sink) for stream, sink in sinks.items()]
    for pump in pumps:
        pump.start()
    notice = WaitingNotice(session)
    while view["state"] not in FINAL:
        view = session.run(job_routes.job_when_over(job, _SLICE_S))
        notice.tell(view)
        if any(isinstance(pump.error, BrokenPipeError) for pump in pumps):
            raise BrokenPipeError
    gaps = []
    for pump in pumps:
        while pump.is_alive():
            pump.join(_SLICE_S)
        if isinstance(pump.error, DepalmaError):
            gaps.append(str(pump.error))
        elif pump.error is not None and not isinstance(pump.error, BrokenPipeError):
            raise pump.error
    return view, gaps


def _copy_if_short(session: CliSession, task: str, sinks: Mapping[str, BinaryIO]) -> bool:
    """Copies all output of an ended task without starting threads, and returns True.

    It copies nothing and returns False if the output is long, of several attempts, incomplete, or out of reach.
    """
    answers = []
    for stream in sinks:
        answer = session.run(job_output.logs(task, stream, limit=_SHORT_BYTES, raw=True))
        if (answer.headers.get("depalma-attempt"), answer.headers.get("depalma-ended")) != ("1", "true"):
            return False
        if "depalma-note" in answer.headers:
            return False
        answers.append(answer)
    for answer, sink in zip(answers, sinks.values(), strict=True):
        with suppress(BrokenPipeError):  # the job has ended: its exit code says more
            sink.write(answer.body)
    return True


class _Pump(threading.Thread):
    """A thread that copies one stream of a task, across retries. If it fails, it keeps the exception in `error`."""

    def __init__(self, session: CliSession, task: str, stream: str, sink: BinaryIO) -> None:
        super().__init__(name=f"pump-{stream}", daemon=True)
        self.stream = stream
        self.error: DepalmaError | OSError | None = None
        self._session = session
        self._task = task
        self._sink = sink

    def run(self) -> None:
        silent = self.stream != "stdout"  # or both pumps would print the same notes
        try:
            for chunk in follow_task(self._session, self._task, self.stream, from_the_first=True, silent=silent):
                self._sink.write(chunk.data)
        except (DepalmaError, OSError) as error:  # such as a full disk
            self.error = error
