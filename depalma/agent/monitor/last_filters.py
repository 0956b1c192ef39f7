"""Tells whether a command that has ended has left a filter with work to finish. Standard library only.

No shell waits for the `tee` of `exec > >(tee log)`. Killed with its script, it would lose the last lines.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from depalma.agent.monitor import process_roles, process_tree

#: A filter gets so long for the rest of its input. A program that ignores the end of its input costs this time.
_FINISH_S = 5.0
#: A filter gets so long to start, or to catch up with a pipe that a helper in the background keeps open.
_CATCH_UP_S = 1.0


def are_finishing(orphans: Collection[int], waited_s: float) -> bool:
    """Returns whether to wait any longer for the orphans of a command, which ended `waited_s` ago."""
    if waited_s >= _FINISH_S:
        return False
    # In this order of looks, a process that starts or ends meanwhile hides no filter.
    may_be_starting = any(one.is_shell and one.stat.state in ("R", "D") for one in process_roles.look_at(orphans))
    inputs = {source for pid in orphans if (source := process_tree.link(pid, "fd/0")).startswith("pipe:")}
    outputs = {process_tree.link(pid, entry) for pid in orphans for entry in ("fd/1", "fd/2")}
    has_input_ended = bool(inputs - outputs)
    is_catching_up = waited_s < _CATCH_UP_S and (may_be_starting or bool(inputs))
    return has_input_ended or is_catching_up


class Writers(NamedTuple):
    """The names of the filters that an ended command has left with an unfinished file in its checkpoint directory."""

    #: Compressors whose input has ended. They end by themselves, and without that the save is incomplete.
    saving: tuple[str, ...] = ()
    #: The others may be helpers with a log, which never end.
    doubtful: tuple[str, ...] = ()

    @property
    def warning(self) -> str:
        """What the user has to know if the doubtful ones are killed; empty if there are none."""
        names = ", ".join(self.doubtful)
        return names and f"the checkpoint may be half written: its writers were killed at the command's end: {names}"


def writers_among(pids: Collection[int], checkpoint_name: str) -> Writers:
    """Returns the unfinished writers among all processes of an ended command."""
    if not checkpoint_name:
        return Writers()
    processes, holding_files = process_roles.look_at(pids), []
    open_pipes: set[str] = set()
    for process in processes:
        with suppress(OSError):  # It has ended, or belongs to another account.
            open_pipes.update(process_tree.open_for_writing(process.pid, "pipe:").values())
            if process_tree.files_written_in(process.pid, checkpoint_name):
                holding_files.append(process)
    draining = [one for one in processes if (pipe := one.input_pipe()) and pipe not in open_pipes]
    unfinished = draining + process_roles.readers_of(draining, processes)
    saving = {one.name for one in holding_files if one in draining and one.name in process_roles.COMPRESSORS}
    doubtful = {one.name for one in holding_files if one in unfinished or one.name in process_roles.COMPRESSORS}
    return Writers(tuple(sorted(saving)), tuple(sorted(doubtful - saving)))
