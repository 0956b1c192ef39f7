"""`run -- bash`: a job that holds its place on a host, and an exec session in it with the user's terminal.

The job reads a FIFO that the session holds open. So it ends with the session's exit code, and frees its slot by itself
if the client, the connection or the leader is gone.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Any

from depalma.ctl.interruptions import attending
from depalma.ctl.render.job_ending import FINAL, ending, exit_code
from depalma.ctl.render.working_directories import tell_directories
from depalma.ctl.session import CliSession
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.waiting import WaitingNotice, wait_for

_PROMPTS = r"(ba|da|z|k|c|tc|fi)?sh|i?python[0-9.]*|R|julia|node|irb|octave"
_FIFO = 'd="$DEPALMA_SCRATCH/.depalma"; mkdir -p "$d"; mkfifo "$d/exit" 2>/dev/null; '
#: If nobody has come after two minutes, it gives up. The last pause lets the session end first.
_HOLD = _FIFO + '(sleep 120; : >"$d/exit") & code=$(cat "$d/exit"); sleep 0.2; exit "${code:-129}"'
_ENTER = _FIFO + 'exec 9>"$d/exit"; trap : INT QUIT; "$@" 9>&-; code=$?; echo $code >&9; exit $code'


def wants_terminal(words: Sequence[str]) -> bool:
    """Returns whether a command is a bare shell or interpreter, and a user is there to type."""
    is_bare = set(words[1:]) <= {"-i", "-l", "-il", "-li", "--login", "--norc", "--noprofile"}
    return is_bare and os.isatty(0) and os.isatty(1) and bool(re.fullmatch(_PROMPTS, os.path.basename(words[0])))


def run_interactive(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits a job of one task, and runs its command on this terminal. Returns its exit code."""
    from depalma.ctl.commands.exec import run_in_task

    words = spec["argv"]
    once = {"restartable": False, "retries": 0, "timeout_retries": 0}
    job = post_job(session, spec | once | {"argv": ["/bin/sh", "-c", _HOLD, *words]})
    with attending(session, job, needs_us=True):
        if _await_start(session, job):
            run_in_task(session, job, None, ("/bin/sh", "-c", _ENTER, "sh", *words), wants_tty=True)
        view = wait_for(session, job)
    tell_directories(session, view)
    session.narrate(ending(view))
    return exit_code(session, view)


def _await_start(session: CliSession, job: int) -> bool:
    """Returns when the job runs, or (False) has ended. Meanwhile it says why the job waits."""
    index, notice = None, WaitingNotice(session)
    while True:
        answer = session.ask(f"/v1/jobs/{job}/tasks", wait="1s" if index else None, index=index)
        state = answer.json()["tasks"][0]["state"]
        if state == "running" or state in FINAL:
            return state not in FINAL
        if index:
            notice.tell(session.get(f"/v1/jobs/{job}"))
        index = answer.headers.get("depalma-index")
