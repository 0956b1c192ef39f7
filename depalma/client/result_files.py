"""Saves the files of a task, whether the cluster has them or a host, for `depalmactl result` and `job.outputs()`."""

from __future__ import annotations

import os
import shutil
import tempfile
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from depalma.client import calls, host_files
from depalma.client.api_call import ApiCall
from depalma.client.host_files import Loss, Warn
from depalma.client.task_archives import fetch_archive
from depalma.errors import Rejected
from depalma.files import merging
from depalma.model import Payload


def fetch(
    task: str, directory: str | os.PathLike[str] | None, *, everything: bool, attempt: int | None, force: bool
) -> ApiCall[Path]:
    """Does `save` for a Python program. Errors: those of `save`; Rejected (no_outputs)."""
    view = yield from calls.get(f"/v1/tasks/{task}", {})
    target = Path(tempfile.mkdtemp(prefix="depalma-outputs-") if directory is None else directory)
    if not (yield from save(view, target, warnings.warn, everything=everything, attempt=attempt, force=force)):
        if directory is None:
            target.rmdir()
        raise Rejected(f"task {task} has no output files ({view['state']})", code="no_outputs")
    return target


def save(
    task: Mapping[str, Any],
    target: Path,
    warn: Warn,
    *,
    everything: bool,
    attempt: int | None,
    force: bool,
    progress: bool | None = None,
) -> ApiCall[bool]:
    """Adds the files of a task to a directory: all of them or none. Returns whether the task has any.

    Errors: FileExistsError if a different file is in the way, without `force`; ArchiveError, OSError, Rejected.
    """
    number = attempt or max((each["number"] for each in task["attempts"]), default=task["attempt"])
    outputs = task.get("outputs") if number == task["attempt"] else None
    is_running = number == task["attempt"] and task["state"] in ("running", "suspended")
    wants_left = not is_running and (everything or not outputs) and (yield from _has_left_files(task, number, attempt))
    if not (outputs or is_running or wants_left):
        return False
    target = target.resolve()
    fetched = merging.hidden_place_for(target, task["id"])
    shutil.rmtree(fetched, ignore_errors=True)  # A command that was killed may have left it.
    try:
        if outputs:
            yield from fetch_archive(Payload(**outputs), fetched, progress)
        fetched.mkdir(parents=True, exist_ok=True)
        if wants_left:
            yield from host_files.fetch_left(task["id"], number, fetched, warn)
        elif is_running and not (
            yield from host_files.fetch_live(task["id"], number, fetched, warn, everything=everything)
        ):
            return False
        in_the_way = None if force else next(merging.conflicts(fetched, target), None)
        if in_the_way is not None:
            raise FileExistsError(
                f"{in_the_way} exists and differs from the task's; replace it with --force, or name a new directory"
            )
        merging.replace_files(fetched, target)
    finally:
        shutil.rmtree(fetched, ignore_errors=True)
    if is_running:
        warn(f"task {task['id']} is still running: these are its files as they are now")
    elif number != task["attempt"]:
        warn(f"attempt {number} of task {task['id']} was not its last: its files may be incomplete")
    elif task["state"] != "succeeded":
        warn(f"task {task['id']} has not succeeded ({task['state']}): its files may be incomplete")
    return True


def _has_left_files(task: Mapping[str, Any], number: int, asked_for: int | None) -> ApiCall[bool]:
    """Returns False if an attempt is known to have left nothing on its host."""
    if task.get("left_files") or asked_for not in (None, task["attempt"]):
        return True
    has_ended = any(each["number"] == number and each["finished_at"] for each in task["attempts"])
    # Only the host knows the files of an attempt that has ended without a report, or whose task waits for a retry.
    if not has_ended or (task["state"] in ("succeeded", "failed") and asked_for is None):
        return False
    return (yield from host_files.loss_of(task["id"], number)) is not Loss.ALL
