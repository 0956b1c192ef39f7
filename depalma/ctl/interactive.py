"""`run -- bash` and `attach`: a job whose command runs on a terminal of its own (agent/terminals/), shown on ours."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from functools import partial
from typing import Any

from depalma.client.routes import jobs
from depalma.ctl.commands.sessions.forward import forwarded_ports
from depalma.ctl.failures import Failure
from depalma.ctl.interruptions import attending
from depalma.ctl.render.job_ending import ending, exit_code
from depalma.ctl.render.working_directories import tell_directories
from depalma.ctl.session import CliSession
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.waiting import WaitingNotice, wait_for
from depalma.errors import DepalmaError
from depalma.model.task_states import FINAL_STATES

_PROMPTS = r"(ba|da|z|k|c|tc|fi)?sh|i?python[0-9.]*|R|julia|node|irb|octave"
_ONCE = {"restartable": False, "retries": 0, "timeout_retries": 0}
#: A session never runs again elsewhere, so nothing is gained by ending it early when its host is cut off.
_SURVIVE_S = 1800.0
_END_TOLD_S = 5
_SESSION_LOST = "visit_ended"


def wants_terminal(words: Sequence[str]) -> bool:
    """Returns whether a command is a bare shell or interpreter, and a user is there to type."""
    is_bare = set(words[1:]) <= {"-i", "-l", "-il", "-li", "--login", "--norc", "--noprofile"}
    return is_bare and os.isatty(0) and os.isatty(1) and bool(re.fullmatch(_PROMPTS, os.path.basename(words[0])))


def submit_detached(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits a job that runs on a terminal without waiting for a user. Returns its id."""
    return post_job(session, with_terminal(spec, "detached"))


def run_interactive(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits a job of one task, and runs its command on this terminal. Returns its exit code; 0 if it is detached."""
    return attend_terminal(session, post_job(session, with_terminal(spec, "attached")), spec)


def attend_terminal(session: CliSession, job: int, spec: dict[str, Any]) -> int:
    """Connects this terminal to a new job that waits for a user to attach, and forwards the job's ports.

    Returns the job's exit code, or 0 if the user has detached.
    """
    with attending(session, job, needs_us=True), forwarded_ports(session, job, spec, in_terminal=True):
        try:
            return attach_when_running(session, job, None, stays=False)
        except Failure as failure:
            if failure.code != _SESSION_LOST:
                raise
            lost = failure
    # Raised outside of `attending`, which would cancel the job. It ends by itself, unless somebody has attached to it.
    raise lost


def attach_when_running(session: CliSession, job: int, task: int | None, *, stays: bool = True) -> int:
    """Shows the terminal of a task once it runs. Returns its job's exit code, or 0 if the job goes on.

    With `stays`, the job outlives this process: the end of the input detaches, and a SIGINT only leaves.
    """
    from depalma.client.sessions.exec import ask_attach
    from depalma.ctl.exec_terminal import ExecTerminal
    from depalma.model.protocols.terminals import DETACHED, DISPLACED, ENDED

    if task is None and not _await_start(session, job) and not stays:
        return _tell_end(session, job)
    try:
        code = ExecTerminal(session, on_tty=True, attaches=True, stays=stays).run(partial(ask_attach, job, task))
    except Failure as failure:
        if failure.code != _SESSION_LOST or not _has_ended(session, job):
            raise
        code = ENDED  # The job's state says more than the lost session: cancelled, idle or timed out.
    if code in (DETACHED, DISPLACED):
        how = "detached" if code == DETACHED else "attached from elsewhere"
        target = job if task is None else f"{job}.{task}"
        session.narrate(f"\n{how}; job {job} goes on. To return: depalmactl attach {target}")
        return 0
    return _tell_end(session, job) if code == ENDED and task is None else code


def with_terminal(spec: dict[str, Any], terminal: str) -> dict[str, Any]:
    """Returns the spec changed so that the job runs on a pseudo-terminal of its own, and is never retried.

    `terminal` is `attached` if the job waits for a user to attach, and `detached` if it starts without one.
    """
    variables = {"TERM": os.environ.get("TERM") or "xterm"} | spec.get("env", {})
    return {"survive_s": _SURVIVE_S} | spec | _ONCE | {"terminal": terminal, "env": variables}


def _has_ended(session: CliSession, job: int) -> bool:
    """Waits a few seconds for a job to end, after its session was lost, and returns whether it did."""
    session.be_patient(time.monotonic() + 2 * _END_TOLD_S)
    try:
        return session.run(jobs.job_when_over(job, _END_TOLD_S))["state"] in FINAL_STATES
    except DepalmaError:  # The outage that has cut the session may still last.
        return False


def _tell_end(session: CliSession, job: int) -> int:
    """Waits for the end of a job, tells the user how it ended, and returns its exit code."""
    view = wait_for(session, job)
    tell_directories(session, view)
    session.narrate(ending(view))
    return exit_code(session, view)


def _await_start(session: CliSession, job: int) -> bool:
    """Waits until the job's first task runs (True) or has ended (False), and meanwhile says why the job waits."""
    index, notice = None, WaitingNotice(session)
    while True:
        page, next_index = session.run(jobs.task_page_when_changed(job, index, wait_s=1.0))
        state = page["tasks"][0]["state"]
        if state == "running" or state in FINAL_STATES:
            return state not in FINAL_STATES
        if index:
            notice.tell(session.run(jobs.job(job)))
        index = next_index
