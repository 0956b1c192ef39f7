"""Names on which a task and its agent agree. Standard library only: a project has none of our packages. [pure]"""

from __future__ import annotations

from collections.abc import Iterable

#: The variable of a task that holds the absolute path of its checkpoint directory.
CHECKPOINT_VARIABLE = "DEPALMA_CHECKPOINT"
#: Added to the name of the agent's socket for tasks, it gives the socket for checkpoints and warnings.
SOCKET_SUFFIX = "-checkpoints"
#: The variable with the directory in which each attempt may have a file of reported lines.
REPORT_DIRECTORY = "DEPALMA_REPORT_DIR"
#: Set in a job whose tasks get no DEPALMA_TASK_INDEX (model/reuse.py).
HIDES_POSITION = "DEPALMA_HIDES_POSITION"
REPORT_SUFFIX = ".report"
MAX_NAME_BYTES = 128
#: In a task's error, it tells the leader to suspect the host. The monitor cannot import it, so a test compares the two.
OUTPUT_NOT_WRITTEN = "its output could not be written"


def report_file_name(attempt: Iterable[int | str]) -> str:
    """Returns the name of an attempt's file in REPORT_DIRECTORY, such as `42.7.1.report`."""
    return ".".join(map(str, attempt)) + REPORT_SUFFIX
