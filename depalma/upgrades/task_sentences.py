"""Reads the facts about the end of a task that releases before 0.7 have kept only in sentences. [pure]

The words here are those of stored data, so none of them may change.
"""

from __future__ import annotations

import re
from typing import TypeVar

from msgspec.structs import replace

from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.completions import SharedOutcome
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Report
from depalma.model.text.characters import ascii_int

Ending = TypeVar("Ending", Report, SharedOutcome)

_NOT_COMMITTED = "its checkpoint was not committed: "
_KILLED_AT_END = "processes that it left running were killed: "
_HOST_MISMATCH = "HostMismatch: made by Python "
_BLOB_IS_LOST = "no machine has blob "
_PLAIN_EXIT = re.compile(r"exit code [0-9]+(?:: (.*))?|killed by .*")
_RESULT = re.compile(r"depends on task ([0-9]+)\.([0-9]+), ")
_JOB = re.compile(r"waited for job ([0-9]+) ")
_SAME_TASK = re.compile(r"waited for task ([0-9]+)\.(?:[0-9]+|\{index\})([ ;])")


def with_error_facts(ending: Ending) -> Ending:
    """Fills in the fields of an attempt's report, or of its stored outcome, that its error implies."""
    error = ending.error
    if not error or ending.checkpoint_problem or ending.exception is not None:
        return ending
    if error.startswith(_HOST_MISMATCH) and not ending.error_code:
        return replace(ending, error_code="host_mismatch")
    if error.startswith(_KILLED_AT_END) and ending.directory is not None:
        ending = replace(ending, directory=replace(ending.directory, has_killed_processes=True))
    if problem := error.partition(_NOT_COMMITTED)[2]:
        return replace(ending, checkpoint_problem=problem)
    plain_exit = _PLAIN_EXIT.fullmatch(error)
    return replace(ending, exception=plain_exit[1] or "") if plain_exit else ending


def upgraded_outcome(outcome: SharedOutcome) -> SharedOutcome:
    """Returns the stored outcome of a task in today's form."""
    if outcome.host:
        return with_error_facts(outcome)
    need = outcome.unmet_need or need_in(outcome.error)
    return outcome if need is outcome.unmet_need else replace(outcome, unmet_need=need)


def upgrade_history(history: AttemptHistory) -> None:
    """Gives each earlier attempt of a task, in place, the problem of its checkpoint that its reason names."""
    for place, past in enumerate(history.attempts):
        problem = past.reason.partition(_NOT_COMMITTED)[2]
        if problem != past.checkpoint_problem:
            history.attempts[place] = replace(past, checkpoint_problem=problem)


def need_in(reason: str) -> UnmetNeed | None:
    """Returns the job or task that the reason of a cancellation names as awaited in vain; None if it names none."""
    if match := _RESULT.match(reason):
        return UnmetNeed("result", ascii_int(match[1]), ascii_int(match[2]))
    if match := _JOB.match(reason):
        return UnmetNeed("job", ascii_int(match[1]))
    if match := _SAME_TASK.match(reason):
        return UnmetNeed("same_task" if match[2] == " " else "absent_task", ascii_int(match[1]))
    return None


def says_cancelled(reason: str) -> bool:
    """Returns whether the reason in the archive's row of a job says that the job was cancelled as a whole."""
    return reason.startswith("cancelled")


def missing_blob_in(error: str) -> str:
    """Returns the digest that the error of a returned attempt names as lost; empty if it names none."""
    return error.removeprefix(_BLOB_IS_LOST) if error.startswith(_BLOB_IS_LOST) else ""
