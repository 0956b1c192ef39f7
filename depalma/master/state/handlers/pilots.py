"""What a job of pilots (`model/attempts/pilots.py`) may not have. [pure]"""

from __future__ import annotations

from depalma.master.state.commands import LogCommandRejected
from depalma.model import JobSpec
from depalma.model.attempts.pilots import option_needing_log

_MAX_NAME = 200


def pilots_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses pilots that no program could use, and the options that need each call to be a task."""
    if not spec.pilots_of:
        return None
    if spec.kind != "function" or not spec.open or len(spec.pilots_of) > _MAX_NAME:
        allowed = f"only in an open job of functions, and with at most {_MAX_NAME} characters"
        return LogCommandRejected("bad_field", f"pilots_of: allowed {allowed}")
    if option := option_needing_log(spec):
        return LogCommandRejected("bad_field", f"{option}: not possible with durable=False; leave out one of the two")
    return None
