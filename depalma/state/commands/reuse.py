"""What the leader has found when it compared queued tasks with earlier ones. [pure]"""

from __future__ import annotations

from depalma.state.commands.base import LogCommand


class ReuseTasks(LogCommand, frozen=True, tag="task.reuse"):
    """Gives queued tasks of a job their keys, and ends those that equal an earlier task with its result.

    It is refused as a whole if anything has changed, and the leader then compares again.
    """

    job: int
    indices: tuple[int, ...]  #: of its tasks, ascending
    keys: bytes  #: of these tasks, one after the other
    equal: tuple[tuple[int, int, int], ...]  #: a task, and the job and the index of the earlier one
    at: float
