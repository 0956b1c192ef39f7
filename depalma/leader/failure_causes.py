"""Names the cause of a failed attempt, and says how much it looks like its host's fault. [pure]"""

from __future__ import annotations

import builtins
from typing import NamedTuple

from depalma.model import Report, faults

#: Attempts that fail later than this cannot burn through a queue, and are too expensive to repeat on suspicion.
QUICK_S = 30.0
_LAST_CHARACTERS = 500


class Cause(NamedTuple):
    """Why an attempt failed. `words` are shown to everybody, so they quote nothing."""

    words: str
    is_typical: bool = False  #: of bad hosts
    has_begun: bool = True  #: something of the user's may have run


HANGING = Cause("a file system that hangs", is_typical=True)
UNPREPARED = Cause("inputs or code that cannot be put there", is_typical=True, has_begun=False)
NO_ROOM = Cause("data that its disk has no room for", is_typical=True, has_begun=False)
_MISSING_PROGRAM = "a missing program or interpreter"
#: What other programs print on a bad host. Of their failures nothing but the text is known.
_SYMPTOMS = {
    "a full disk": ("No space left on device", "Disk quota exceeded"),
    "a read-only disk": ("Read-only file system",),
    "a broken mount or disk": ("Stale file handle", "Input/output error", "Transport endpoint is not connected"),
    "a missing library": ("cannot open shared object file", "version `GLIBC", "ModuleNotFoundError: "),
    "a failing GPU": (
        "no CUDA-capable device", "No CUDA GPUs", "CUDA driver", "CUDA unknown error", "uncorrectable ECC",
        "busy or unavailable", "Failed to initialize NVML", "No HIP GPUs",
    ),
}  # fmt: skip
_SIGILL = 4
_OF_RETURNS = {faults.UNPREPARED: UNPREPARED, faults.NO_ROOM: NO_ROOM}


def duration_s(report: Report) -> float:
    """Returns how long an attempt ran."""
    return 0.0 if report.started_at is None or report.finished_at is None else report.finished_at - report.started_at


def cause_of(report: Report, stderr: str = "") -> Cause | None:
    """Classifies a failed attempt by its fault, its error text, its stderr and its exit status.

    Returns None if the attempt did not fail, or failed by a limit or an input of its job.
    """
    error, kind = report.error, report.fault.kind if report.fault else ""
    if report.outcome == "returned":
        return _OF_RETURNS.get(kind)
    if report.outcome == "timed_out":
        return HANGING if kind == faults.HANGING else None
    if report.outcome != "failed" or (report.error_code not in ("", "host_mismatch") and kind != faults.LOST_OUTPUT):
        return None
    has_begun = kind != faults.NOT_STARTED
    said = error[-_LAST_CHARACTERS:] + stderr[-_LAST_CHARACTERS:]
    for words, signs in _SYMPTOMS.items():
        if any(sign in said for sign in signs):
            return Cause(words, True, has_begun)
    if report.exit_code == 127:
        return Cause(_MISSING_PROGRAM, True, has_begun)
    if not has_begun:
        is_directory = error.startswith("working directory")
        return Cause("a missing working directory" if is_directory else "a program that cannot be started", True, False)
    if report.signal:
        return Cause(f"signal {report.signal}", report.signal == _SIGILL)
    if report.exit_code:
        return Cause(f"exit code {report.exit_code}")
    name = error.rstrip().rpartition("\n")[2].partition(":")[0]
    return Cause(name if name.endswith("Error") and hasattr(builtins, name) else "an error")
