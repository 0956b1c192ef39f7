"""Waits for the end of one job, and says why the job does not start."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from depalma.client.routes import jobs as job_routes
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.model.task_states import FINAL_STATES, WAITING_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson


#: The length of one long poll. It is short, because a frozen leader cannot be told from a long wait.
SLICE_S = 5.0
_DRAW_S = 0.5
#: A job that starts within this time needs no explanation.
_QUIET_S = 0.9


def _verdict(view: JobViewJson) -> str:
    """Returns why a job waits. A view may lack the verdict, as that in a list of jobs does."""
    reason = view["reason"] or f"see: depalmactl why {view['id']}"
    return clean(view["verdict"] or f"job {view['id']} is {view['state']}; {reason}")


def _waits(view: JobViewJson) -> bool:
    return view["state"] in (*WAITING_STATES, "assigned")


def say_why_it_waits(session: CliSession, job: int) -> None:
    """Prints why a job waits, if it does."""
    view = session.run(job_routes.job(job))
    if _waits(view) and not session.structured:
        session.narrate(_verdict(view))


class WaitingNotice:
    """Knows why a job waits. It is given each view of the job, and asks the cluster only every few seconds."""

    def __init__(self, session: CliSession) -> None:
        self._session = session
        #: The monotonic time from which the cluster may be asked again.
        self._ask_at = time.monotonic() + _QUIET_S
        self._text = ""
        #: The last reason that was printed, without its numbers.
        self._told = ""

    def text(self, view: JobViewJson) -> str:
        """Returns why the job waits, or an empty text. The reason is cached, and read anew every SLICE_S."""
        if not _waits(view):
            self._text = ""
        elif time.monotonic() >= self._ask_at:
            self._ask_at = time.monotonic() + SLICE_S
            view = self._session.run(job_routes.job(view["id"]))
            is_starting = view["state"] == "assigned" and not view["verdict"]
            self._text = _verdict(view) if _waits(view) and not is_starting else ""
        return self._text

    def tell(self, view: JobViewJson) -> None:
        """Prints why the job waits, if the reason is new. A change of numbers alone, as in a countdown, is not."""
        if self._session.quiet or self._session.structured:
            return
        text = self.text(view)
        gist = re.sub(r"(?!\d\d%\))[\d.,]", "", text)  # The tens of a progress such as `(42%)` do count.
        if text and gist != self._told:
            was_told_at_submission = view["never_starts"] and not self._told
            self._told = gist
            if was_told_at_submission:
                text = f"job {view['id']} waits for such a host; `depalmactl set {view['id']}` changes what it asks for"
            self._session.narrate(text)


def wait_for(
    session: CliSession,
    job: int,
    *,
    deadline: float | None = None,
    watcher: Callable[[JobViewJson], None] | None = None,
) -> JobViewJson:
    """Returns the job's view once it is over, or as it is at the deadline (monotonic seconds)."""
    slice_s = SLICE_S if watcher is None else _DRAW_S
    # The first request is no long poll, which would be retried for its whole length even if no master is there.
    # It still asks as one who waits, which spares the leader a look at all other jobs for this one's `actions`.
    view = session.run(job_routes.job_when_over(job, 0.0))
    session.be_patient(deadline)
    has_told = session.structured
    while True:
        if watcher is not None:
            watcher(view)
        now = time.monotonic()
        if view["state"] in FINAL_STATES or (deadline is not None and now >= deadline):
            return view
        if view["open"] and not (has_told or view["tasks"]["queued"] or view["tasks"]["running"]):
            session.narrate(f"the tasks of job {job} have ended, but it is open to more until: depalmactl close {job}")
            has_told = True
        left_s = slice_s if deadline is None else min(slice_s, deadline - now)
        view = session.run(job_routes.job_when_over(job, left_s))
