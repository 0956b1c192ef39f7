"""Posts the job of any command that submits one."""

from __future__ import annotations

import os
from typing import Any

from depalma.ctl.render.working_directories import place
from depalma.ctl.session import CliSession
from depalma.ctl.spec.bash_functions import with_functions
from depalma.ctl.spec.unknown_targets import warn_of_unknown_places
from depalma.model.submit_directory import SUBMIT_DIR, SUBMIT_DIR_ID


def post_job(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits and returns the id."""
    warn_of_unknown_places(session, [spec])
    job = int(session.post("/v1/jobs", with_functions(spec, os.environ))["id"])
    session.be_patient()
    if SUBMIT_DIR_ID in spec.get("env", ()) and not session.structured:
        session.narrate(f"job {job} runs in {place('', spec['env'][SUBMIT_DIR])}")
    return job
