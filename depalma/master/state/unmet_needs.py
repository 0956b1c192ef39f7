"""What a job or a task was waiting for when it was cancelled. A retry of that other work brings it back. [pure]"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class UnmetNeed(Struct, frozen=True, array_like=True, gc=False):
    """Something of another job that can no longer come."""

    #: the end of the job; a partner among its tasks; a task of equal index that it lacks; or the result of `task`
    kind: Literal["job", "same_task", "absent_task", "result"]
    job: int
    task: int = 0
