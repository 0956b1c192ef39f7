"""What a job or a task was waiting for when it was cancelled. A retry of that other work brings it back. [pure]"""

from __future__ import annotations

import re
from typing import Literal

from msgspec import Struct

from depalma.model.characters import ascii_int

_RESULT = re.compile(r"depends on task ([0-9]+)\.([0-9]+), ")
_JOB = re.compile(r"waited for job ([0-9]+) ")
_SAME_TASK = re.compile(r"waited for task ([0-9]+)\.(?:[0-9]+|\{index\})([ ;])")


class UnmetNeed(Struct, frozen=True, array_like=True, gc=False):
    """Something of another job that can no longer come."""

    #: the end of the job; its task of the same index; such a task that the job lacks; or the result of `task`
    kind: Literal["job", "same_task", "absent_task", "result"]
    job: int
    task: int = 0


def need_in_words(reason: str) -> UnmetNeed | None:
    """Parses the reason of a cancellation for the job or task that was waited for in vain; None if it names none.

    This serves records from before feature level 5, when the state had no field for that.
    """
    if match := _RESULT.match(reason):
        return UnmetNeed("result", ascii_int(match[1]), ascii_int(match[2]))
    if match := _JOB.match(reason):
        return UnmetNeed("job", ascii_int(match[1]))
    if match := _SAME_TASK.match(reason):
        return UnmetNeed("same_task" if match[2] == " " else "absent_task", ascii_int(match[1]))
    return None
