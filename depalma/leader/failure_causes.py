"""Names the cause of a failed attempt, and says how much it looks like its host's fault. [pure]"""

from __future__ import annotations

import builtins
import re
from typing import NamedTuple

from depalma.model import Report
from depalma.model.in_task import OUTPUT_NOT_WRITTEN

#: An attempt that fails later than this eats no queue, and is too expensive to repeat on suspicion.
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
#: How agents begin to say that they could not fetch or unpack something (agent/files/task_data.py).
_NEED = re.compile(r"stage:|tree:|[0-9a-f]{20}: ")
_FULL = re.compile("has no room for|No space left|Disk quota exceeded")
_NOT_STARTED = ("the command cannot be started", "its argument cannot be written", "no worker process could be started")


def duration_s(report: Report) -> float:
    """Returns how long an attempt ran."""
    return 0.0 if report.started_at is None or report.finished_at is None else report.finished_at - report.started_at


def cause_of(report: Report, stderr: str = "") -> Cause | None:
    """Returns the cause; None if the attempt did not fail, or by a limit or input of its job."""
    error = report.error
    if report.outcome == "returned" and _NEED.match(error):
        return NO_ROOM if _FULL.search(error) else UNPREPARED
    if report.outcome == "timed_out":
        return HANGING if "hangs in the kernel" in error or "it had not begun" in error else None
    lost_output = report.error_code == "bad_outputs" and OUTPUT_NOT_WRITTEN in error  # as on a failed disk
    if report.outcome != "failed" or (report.error_code and not lost_output):
        return None
    # The monitor has words of its own only for a program that it could not start.
    is_refused = report.exit_code in (126, 127) and report.tail is None and report.result is None
    is_refused = is_refused and not error.startswith(("exit code", "worker process", "output could not"))
    has_begun = not (is_refused or (report.result is None and error.startswith(_NOT_STARTED)))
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
