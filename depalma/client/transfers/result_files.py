"""Saves the files of a task, whether the cluster has them or a host, for `depalmactl result` and `job.outputs()`.

A task's files are kept in up to three parts that may have the same paths: its checkpoint and its named outputs in the
cluster, and what it has left on its host. Any download may fail halfway, and the user's directory may have files of its
own. So all parts are fetched into a hidden directory and merged there, the oldest first, in the order that
model/data/task_parts.py gives. Only when that has succeeded, and no file of the user is in the way, do the files move
to the target. Callers do not merge parts by rules of their own, because with differing rules a stale file can replace a
newer one (docs/adr/0063).
"""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
import warnings
from binascii import a2b_base64
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.routes import job_output, job_reports
from depalma.client.routes import jobs as job_routes
from depalma.client.transfers import host_files
from depalma.client.transfers.host_files import Loss, Warn
from depalma.client.transfers.task_archives import fetch_archive
from depalma.common.files import merging, walker
from depalma.errors import Rejected
from depalma.model import Payload
from depalma.model.data.task_parts import Part, parts_of, place_of, slurm_index, task_directories
from depalma.model.data.working_directory import FILES_REMOVED
from depalma.model.output.lines import MAX_CONTENTS
from depalma.model.submission.arrays import MAX_LISTED_INDICES
from depalma.model.task_states import DONE_STATES, FINAL_STATES, OWN_ENDS, counts_of

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson, TaskViewJson

_NAMED_MISSING = 5


def fetch(
    task: str,
    directory: str | os.PathLike[str] | None,
    *,
    everything: bool,
    attempt: int | None,
    force: bool,
    stands_for_job: bool,
) -> ApiCall[Path]:
    """Saves a task's files in a directory, by default a temporary one, and returns that directory.

    Errors: those of `save`; Rejected (no_outputs); those of `check_whole` if a task that `stands_for_job` is a hole.
    """
    view = yield from job_routes.task(task)
    target = Path(tempfile.mkdtemp(prefix="depalma-outputs-") if directory is None else directory)
    job = (yield from job_routes.job(view["job"])) if view["checkpoint"] else None
    saving = save(view, target, warnings.warn, job=job, everything=everything, attempt=attempt, force=force)
    if not (yield from saving):
        if directory is None:
            target.rmdir()
        yield from job_reports.check_reader(view["job"])
        raise Rejected(f"task {task} has no output files ({view['state']})", code="no_outputs")
    if stands_for_job and view["state"] not in DONE_STATES:
        check_whole(job or (yield from job_routes.job(view["job"])), target)
    return target


def check_whole(job: JobViewJson, directory: Path) -> None:
    """Errors: FilesMissing if a job, whose files are in `directory`, has ended with holes."""
    if job["state"] in FINAL_STATES and (holes := _holes_in(job)):
        raise FilesMissing(
            f"{holes}, so the files in {directory} are not its whole result; see: depalmactl show {job['id']}",
            code="output_incomplete",
        )


def _holes_in(job: JobViewJson) -> str:
    """Says how many tasks have not succeeded; empty if there are none. Pruned ones were meant to give no result."""
    tasks = job["tasks"]
    holes = tasks["total"] - sum(tasks[count] for count in counts_of("success", "cut_short"))
    if not holes:
        return ""
    if tasks["total"] == 1:
        return f"job {job['id']} has not succeeded"
    return (
        f"{holes:,} of the {tasks['total']:,} tasks of job {job['id']} {'has' if holes == 1 else 'have'} not succeeded"
    )


def fetch_merged(
    view: JobViewJson,
    directory: str | os.PathLike[str] | None,
    warn: Warn,
    *,
    everything: bool,
    force: bool,
    progress: bool | None = None,
) -> ApiCall[tuple[Path, list[str]]]:
    """Saves the files of a job's succeeded tasks in one directory: all of them or none. Returns it, and these tasks.

    Equal files of one name count as one. Errors: FileExistsError if two tasks have different ones, even with `force`;
    those of `save`; Rejected (no_outputs). Call `check_whole` next.
    """
    job = view["id"]
    target = Path(tempfile.mkdtemp(prefix="depalma-outputs-") if directory is None else directory).resolve()
    workplace = merging.hidden_place_for(target, f"merged-{job}")
    merged, of_task = workplace / "all", workplace / "next"
    owners: dict[str, str] = {}  #: the first task with each name
    saved: list[str] = []
    shutil.rmtree(workplace, ignore_errors=True)  # A download that was killed may have left it.
    try:
        merged.mkdir(parents=True)
        after: int | None = -1
        while after is not None:
            page = yield from job_routes.task_page(job, {"state": "succeeded", "after": after, "limit": MAX_CONTENTS})
            after = job_routes.next_after(page)
            at_hand = yield from short_archives(page["tasks"])
            for task in page["tasks"]:
                saving = save(task, of_task, warn, job=view, everything=everything, progress=progress, at_hand=at_hand)
                if (yield from saving):
                    _add_to_merged(of_task, merged, task["id"], owners)
                    saved.append(task["id"])
        if not saved:
            yield from job_reports.check_reader(job)
            raise Rejected(f"no task of job {job} has succeeded with output files ({view['state']})", code="no_outputs")
        _move_to_user(merged, target, force=force)
    finally:
        shutil.rmtree(workplace, ignore_errors=True)
    if view["state"] not in FINAL_STATES and (holes := _holes_in(view)):
        warn(f"{holes} so far; only the files of the others are merged")
    return target, saved


def _add_to_merged(files: Path, merged: Path, task: str, owners: dict[str, str]) -> None:
    """Moves the files of a task to those of the earlier ones. Errors: FileExistsError, OSError."""
    for path in merging.conflicts(files, merged):
        name = path.relative_to(merged).as_posix()
        raise FileExistsError(
            f"tasks {owners[name]} and {task} both have {name!r}, so nothing was merged; "
            "let each task name its files after its argument, as with {/.}, or fetch them without merging"
        )
    for found in walker.walk(str(files)):
        owners.setdefault(found.name, task)
    merging.merge(files, merged)


def _move_to_user(fetched: Path, target: Path, *, force: bool) -> None:
    """Moves fetched files into the user's directory. Errors: FileExistsError before anything has moved; OSError."""
    in_the_way = None if force else next(merging.conflicts(fetched, target), None)
    if in_the_way is not None:
        raise FileExistsError(
            f"{in_the_way} exists and differs from the task's; replace it with --force, or name a new directory"
        )
    merging.replace_files(fetched, target)


def is_single(job: JobViewJson) -> bool:
    """Returns whether the files of a job are those of its only task, without a directory for that."""
    return job["tasks"]["total"] == 1 and not (job["asked"] or {}).get("is_array")


def with_directories(
    job: JobViewJson, tasks: Iterator[TaskViewJson], top: Path, *, is_alone: bool
) -> Iterator[tuple[TaskViewJson, Path]]:
    """Pairs the views of one task, or of all tasks of a job, with the directories for their files.

    A task that `is_alone` gets `top`. Otherwise each gets a subdirectory, named by its argument or its index.
    """
    # An array that lists its indices has at most MAX_LISTED_INDICES tasks. Other jobs may be too large for memory.
    first_tasks = list(islice(tasks, MAX_LISTED_INDICES))
    indices = tuple(index for task in first_tasks if (index := task["array_index"]) is not None)
    first = first_tasks[0]["index"] if first_tasks else 0
    numbers, tags = range(first, first + job["tasks"]["total"]), tuple(job["tags"])
    if all(task["array_index"] == slurm_index(numbers, tags, task["index"]) for task in first_tasks):
        indices = ()  # A Slurm array: its tags give the indices, also for the tasks after `first_tasks`.
    directory_of = task_directories(numbers, indices, tags)
    for task in chain(first_tasks, tasks):
        yield task, top if is_alone else top / (task["files_name"] or directory_of(task["index"]))


def helping_ranks(members: Sequence[tuple[TaskViewJson, Path]]) -> set[str]:
    """Returns the ids of the members of a gang that have succeeded, and have left the outputs to another member."""
    gangs_with_outputs = {directory.parent for task, directory in members if task["outputs"]}
    return {
        task["id"]
        for task, directory in members
        if not task["outputs"] and task["state"] == "succeeded" and directory.parent in gangs_with_outputs
    }


class FilesMissing(Rejected):
    """The files of a task or a job were saved, but some are known to be missing."""


def short_archives(tasks: Sequence[TaskViewJson]) -> ApiCall[dict[str, bytes]]:
    """Returns by their digests the short outputs of up to MAX_CONTENTS tasks of a job, with one request for all."""
    indices = [task["index"] for task in tasks if task["outputs"]]
    found = (yield from job_output.contents_unless_refused(tasks[0]["job"], indices, "files")) if indices[1:] else None
    archives = [a2b_base64(one.get("files") or "") for one in found["tasks"]] if found else []
    return {hashlib.sha256(data).hexdigest(): data for data in archives}


def save(
    task: TaskViewJson,
    target: Path,
    warn: Warn,
    *,
    job: JobViewJson | None,
    everything: bool,
    attempt: int | None = None,
    force: bool = False,
    progress: bool | None = None,
    at_hand: Mapping[str, bytes] = {},
) -> ApiCall[bool]:
    """Adds the files of a task to a directory: all of them or none. Returns whether the task has any.

    The checkpoint, the named outputs and the files left on the host are merged in a hidden directory first. A running
    task gives its present files. Only a task with a checkpoint needs its `job`. `at_hand` are `short_archives`.

    Errors: FileExistsError if a different file is in the way, without `force`; FilesMissing, after the other files were
    saved; ArchiveError, OSError, Rejected.
    """
    asked = job["asked"] if job else None
    number = attempt or max((each["number"] for each in task["attempts"]), default=task["attempt"])
    is_running = number == task["attempt"] and task["state"] in ("running", "suspended")
    archives = {} if is_running else _archives_of(task, attempt)
    parts = parts_of(
        has_checkpoint=Part.CHECKPOINT in archives,
        has_outputs=Part.OUTPUTS in archives,
        has_left=not is_running and (yield from _has_left_files(task, number, attempt)),
        everything=everything or bool(asked and not asked.get("outputs")),  # What `keep` has stored was not named.
    )
    if not (parts or is_running):
        return False
    target = target.resolve()
    workplace = merging.hidden_place_for(target, task["id"])
    missing: list[str] = []
    fetched, next_part = workplace / "all", workplace / "next"
    shutil.rmtree(workplace, ignore_errors=True)  # A download that was killed may have left it.
    try:
        fetched.mkdir(parents=True)
        for part in parts:
            if part is Part.LEFT:
                next_part.mkdir()
                is_there = yield from _fetch_left(task, number, next_part, missing, may_be_gone=bool(archives))
                if not (is_there or archives):
                    return False
            else:
                place = next_part / place_of(part, asked.get("checkpoint", "") if asked else "")
                partial = workplace.with_name(f"{workplace.name}.{part.name.lower()}.partial")
                archive = Payload(inline=data) if (data := at_hand.get(archives[part].digest)) else archives[part]
                yield from fetch_archive(archive, place, progress, partial=partial)
            merging.add_newer(next_part, fetched)
        if is_running and not (
            yield from host_files.fetch_live(task["id"], number, fetched, warn, everything=everything)
        ):
            return False
        _move_to_user(fetched, target, force=force)
    finally:
        shutil.rmtree(workplace, ignore_errors=True)
    if Part.CHECKPOINT in parts and (checkpoint := task["checkpoint"]):
        for warning in checkpoint["warnings"]:
            warn(f"task {task['id']}: {warning}")
    if is_running:
        warn(f"task {task['id']} is still running: these are its files as they are now")
    elif number != task["attempt"]:
        warn(f"attempt {number} of task {task['id']} was not its last: its files may be incomplete")
    elif task["state"] != "succeeded":
        warn(f"task {task['id']} has not succeeded ({task['state']}): its files may be incomplete")
    if missing:
        lacking = "; ".join(missing[:_NAMED_MISSING]) + (" and more" if missing[_NAMED_MISSING:] else "")
        raise FilesMissing(
            f"the files of task {task['id']} are in {target}, but not all: {lacking}", code="output_gone"
        )
    return True


def _archives_of(task: TaskViewJson, attempt: int | None) -> dict[Part, Payload]:
    """Returns the checkpoint and the outputs that the cluster stores for a task; none for an earlier attempt."""
    if attempt not in (None, task["attempt"]):
        return {}
    archives = {}
    if checkpoint := task["checkpoint"]:
        archives[Part.CHECKPOINT] = Payload(digest=checkpoint["digest"], size_bytes=checkpoint["size_bytes"])
    if outputs := task["outputs"]:
        archives[Part.OUTPUTS] = decoded(outputs, Payload)
    return archives


def _fetch_left(
    task: TaskViewJson, attempt: int, directory: Path, missing: list[str], *, may_be_gone: bool
) -> ApiCall[bool]:
    """Fetches the files that an attempt has left on its host, and returns whether that succeeded.

    What is lost is added to `missing`: single files, or all if the caller has other parts (`may_be_gone`). Empty
    directories on a host that is out of reach are not missed. Errors: Rejected for any other failure.
    """
    name, left = task["id"], task["left_files"]
    has_only_directories = attempt == task["attempt"] and left and not (left["names"] or left["size_bytes"])
    try:
        yield from host_files.fetch_left(name, attempt, directory, missing.append)
    except Rejected as error:
        has_begun = any(directory.iterdir())
        if may_be_gone and not has_begun and error.cause == FILES_REMOVED:
            missing += [] if has_only_directories else ["its host has removed those that --output does not name"]
        elif not (has_only_directories and error.code == "log_unavailable"):
            raise
        return False
    return True


def _has_left_files(task: TaskViewJson, number: int, asked_for: int | None) -> ApiCall[bool]:
    """Returns whether attempt `number` may have left files on its host. `asked_for` is the user's `--attempt`."""
    if task["left_files"] or asked_for not in (None, task["attempt"]):
        return True
    has_ended = any(each["number"] == number and each["finished_at"] for each in task["attempts"])
    # Only the host knows the files of an attempt that has ended without a report, or whose task waits for a retry.
    if not has_ended or (task["state"] in OWN_ENDS and asked_for is None):
        return False
    return (yield from host_files.loss_of(task["id"], number)) is not Loss.ALL
