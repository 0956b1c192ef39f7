"""Tells whether a command that has ended has left a filter with work to finish. Standard library only.

No shell waits for the `tee` of `exec > >(tee log)`. Killed with its script, it would lose the last lines.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.task_processes import look_at

#: A filter gets so long for the rest of its input. A program that ignores the end of its input costs this time.
_FINISH_S = 5.0
#: One that still computes gets so long. A compressor with many threads holds hundreds of megabytes at that point.
_COMPUTING_S = 60.0
#: A filter gets so long to start, or to catch up with a pipe that a helper in the background keeps open. So does a
#: writer of the task's files, which may be handling the `kill $!` of its script.
_CATCH_UP_S = 1.0
#: The states of a process that computes, or waits for a disk.
_BUSY = ("R", "D")


def are_finishing(orphans: Collection[int], waited_s: float, write_files: Callable[[], object]) -> bool:
    """Returns whether to wait any longer for the orphans of a command, which ended `waited_s` ago.

    `write_files` tells whether they are writing files of the task, which may be its outputs.
    """
    if waited_s >= _FINISH_S:
        return waited_s < _COMPUTING_S and any(_reads_pipe(pid) and process_tree.is_busy(pid) for pid in orphans)
    # In this order of looks, a process that starts or ends meanwhile hides no filter.
    may_be_starting = any(one.is_shell and one.stat.state in _BUSY for one in look_at(orphans))
    sources = {pid: process_tree.link(pid, "fd/0") for pid in orphans}
    inputs = {source for source in sources.values() if source.startswith("pipe:")}
    outputs = {process_tree.link(pid, entry) for pid in orphans for entry in ("fd/1", "fd/2")}
    has_input_ended = bool(inputs - outputs)
    # Filters such as `tac` close their input before they write the last of their output.
    without_input = look_at(pid for pid, source in sources.items() if not source)
    may_be_ending = any(one.stat.state in _BUSY for one in without_input)
    is_catching_up = waited_s < _CATCH_UP_S and (
        may_be_starting or bool(inputs or without_input) or bool(write_files())
    )
    return has_input_ended or may_be_ending or is_catching_up


def _reads_pipe(pid: int) -> bool:
    return process_tree.link(pid, "fd/0").startswith("pipe:")
