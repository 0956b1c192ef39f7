"""The states of tasks and jobs. [pure]

They stand apart from the structs, since the quick commands of `depalmactl` must not import msgspec.
"""

from typing import Literal

TaskState = Literal[
    "held", "blocked", "queued", "assigned", "running", "suspended",
    "succeeded", "failed", "cancelled", "timed_out", "lost", "pruned",
]  # fmt: skip
FINAL_STATES: frozenset[str] = frozenset({"succeeded", "failed", "cancelled", "timed_out", "lost", "pruned"})
