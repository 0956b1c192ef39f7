"""Posts the job of any command that submits one."""

from __future__ import annotations

import os
from typing import Any

from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.ctl.spec.bash_functions import with_functions
from depalma.ctl.spec.unknown_targets import warn_of_unknown_places


def post_job(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits and returns the id."""
    warn_of_unknown_places(session, [spec])
    return post_to(session, "/v1/jobs", with_functions(spec, os.environ))


def post_to(session: CliSession, path: str, body: dict[str, Any]) -> int:
    """Submits by any route, prints the leader's warning if no host can ever take the job, and returns the id."""
    answer = session.post(path, body)
    session.be_patient()
    if answer.get("warning"):
        session.warn(clean(answer["warning"]))
    if answer.get("note"):
        session.narrate(f"note: {clean(answer['note'])}")
    return int(answer["id"])
