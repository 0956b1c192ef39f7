"""The words by which releases before 0.5 tell the cause of a report, for lack of `Report.fault`. [pure]

They are in stored logs and come from older agents, so none of them may change. Newer agents still use the prefixes,
because a report may reach an older leader.
"""

from __future__ import annotations

import re

from depalma.model import Report, faults
from depalma.model.faults import Fault

#: Begins the error of a task that is given back because nobody has a blob. The digest follows.
BLOB_IS_LOST = "no machine has blob "
#: Begins the error of a task that is given back because its files could not be fetched or unpacked.
NOT_STAGED = "stage: "
#: Begins the error of an attempt whose failure is blamed on its host.
NOT_COUNTED = "not counted, "

_NEED = re.compile(r"(?:stage:|tree:|[0-9a-f]{20}:(?= ))\S* ?")
_FULL = re.compile("has no room for|No space left|Disk quota exceeded")
_UNKNOWN_BLOB = re.compile("no live host has blob ([0-9a-f]{64})")
_NOT_STARTED = ("the command cannot be started", "its argument cannot be written", "no worker process could be started")
_NOT_READY = ("its environment has to be installed again", "the code at index ")


def fault_in_words(report: Report) -> Fault | None:
    """Derives the fault from the error text of a report, for agents before 0.5, which send no `Report.fault`."""
    error = report.error
    if report.outcome == "returned":
        return _fault_of_return(error)
    if report.outcome == "timed_out" and ("hangs in the kernel" in error or "it had not begun" in error):
        return Fault(faults.HANGING)
    if report.outcome != "failed":
        return None
    if report.error_code == "bad_outputs" and "its output could not be written" in error:
        return Fault(faults.LOST_OUTPUT)
    # The monitor has words of its own only for a program that it could not start.
    is_refused = report.exit_code in (126, 127) and report.tail is None
    is_refused = is_refused and not error.startswith(("exit code", "worker process", "output could not"))
    if report.result is None and (is_refused or error.startswith(_NOT_STARTED)):
        return Fault(faults.NOT_STARTED)
    return None


def _fault_of_return(error: str) -> Fault | None:
    """Derives the fault from the error text of an attempt that an older agent has returned without starting it."""
    if error.startswith(BLOB_IS_LOST):
        return Fault(faults.MISSING_BLOB, error.removeprefix(BLOB_IS_LOST))
    if not _NEED.match(error):
        return Fault(faults.NOT_READY) if error.startswith(_NOT_READY) else None
    unknown = _UNKNOWN_BLOB.search(error)
    return Fault(faults.NO_ROOM if _FULL.search(error) else faults.UNPREPARED, unknown[1] if unknown else "")


def without_prefix(error: str) -> str:
    """Returns the error of an attempt that its agent has returned unstarted, without a prefix such as `stage: `.

    Only leaders before 0.5 need that prefix, to tell the cause.
    """
    prefix = _NEED.match(error)
    return error[prefix.end() :] if prefix else error
