"""`checkpoint`, which a task runs, and what `result` and `show` do with checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.failures import Failure
from depalma.ctl.render.output import Column, show_rows
from depalma.ctl.render.text_format import ago, clean, size
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import CheckpointViewJson, JobViewJson, TaskViewJson

    class _SavedCheckpoint(CheckpointViewJson, total=False):
        task: str
        directory: str


_ORIGINS = {
    "commit": "committed",
    "exit": "left at an exit",
    "interval": "taken by --checkpoint-every",
    "signal": "left when it was stopped",
    "inherited": "of another job, made",
}
_COLUMNS: Sequence[Column[_SavedCheckpoint]] = (
    Column("TASK", lambda row: row["task"]),
    Column("VERSION", lambda row: row["version"], right=True),
    Column("COMMITTED", lambda row: ago(row["committed_at"])),
    Column("DIRECTORY", lambda row: row["directory"]),
)


@command(
    "checkpoint",
    examples=(
        "depalmactl checkpoint",
        "depalmactl submit --checkpoint ckpt -- sh -c 'date >ckpt/a; depalmactl checkpoint'",
    ),
)
def checkpoint() -> None:
    """Inside a task: commit its checkpoint directory, and return when it is stored durably.

    The job needs --checkpoint DIR. If the commit fails, the exit code is 1 and the former version still holds.
    """
    from depalma.client import in_task

    if not in_task.is_in_task():
        raise click.UsageError("only a task can commit; to fetch a checkpoint: depalmactl result JOB --checkpoint")
    in_task.checkpoint()


def fetch_checkpoints(
    session: CliSession, job: int, index: int | None, directory: Path, version: int | None, *, force: bool = False
) -> None:
    """Unpacks the newest checkpoint of each task, or that `version`, and prints where it is. Errors: Failure."""
    from depalma.client.decoding import decoded
    from depalma.client.transfers.result_files import is_single, with_directories
    from depalma.client.transfers.task_archives import fetch_archive, version_in
    from depalma.errors import ArchiveError
    from depalma.model import Payload
    from depalma.model.data.checkpoints import CheckpointView

    view = session.run(job_routes.job(job))
    is_alone = index is not None or is_single(view)
    rows: list[_SavedCheckpoint] = []
    for task, target in with_directories(view, ids.tasks(session, job, index), directory, is_alone=is_alone):
        newest = task["checkpoint"]
        if newest is None:
            continue
        if version is not None:
            chosen = version_in(decoded(newest, CheckpointView), version, task["id"])
            newest = newest | {
                "version": version,
                "committed_at": chosen.committed_at,
                "digest": chosen.digest,
                "size_bytes": chosen.size_bytes,
                "is_last_state": None,
            }
        try:
            archive = Payload(digest=newest["digest"], size_bytes=newest["size_bytes"])
            progress = False if session.quiet else None
            session.run(fetch_archive(archive, target, progress, force=force, is_whole_version=version is not None))
        except (ArchiveError, OSError) as error:
            raise Failure(f"{task['id']}: {error}", code="not_unpacked") from error
        if newest["is_last_state"] is False:
            session.warn(clean(_not_last_text(task, newest["version"])))
        for warning in newest["warnings"]:
            session.warn(clean(f"task {task['id']}: {warning}"))
        rows.append({"task": task["id"], "directory": str(target), **newest})
    if not rows:
        session.run(job_reports.check_reader(job))
        why = "it is in the archive only" if view["archived"] else "none was committed"
        raise Failure(f"job {job} has no checkpoint: {why}", code="no_checkpoint")
    show_rows(session, rows, _COLUMNS, key="task")


def _not_last_text(task: TaskViewJson, version: int) -> str:
    """Returns the warning that a task kept running after its newest checkpoint, with the task's state."""
    why = task["error"] or task["reason"]
    state = f"{task['state']}: {why}" if why else task["state"]
    return f"version {version} is not the last state of task {task['id']}, which went on after that commit ({state})"


def checkpoint_rows(label: str, view: JobViewJson | TaskViewJson) -> list[tuple[str, str]]:
    """Returns a row of `show` for each kept version of the checkpoint of a job or a task."""
    newest = view.get("checkpoint")
    if newest is None:
        return []
    lines = [
        f"version {one['version']}, {size(one['size_bytes'])}, {_ORIGINS[one['origin']]} {ago(one['committed_at'])}"
        for one in newest["versions"]
    ]
    if newest["is_last_state"] is False and view.get("finished_at"):
        lines[0] += ", before the end of the task"
    if newest["resumes_from"] != newest["version"]:
        target = f"version {newest['resumes_from']}" if newest["resumes_from"] else "its start"
        lines[0] += f"; an attempt failed from it, so the task went back to {target}"
    # `show` prints the warnings of the job or task in rows of their own, so these are not repeated.
    in_own_rows = "\n".join(view.get("warnings", ()))
    warnings = [clean(warning) for warning in newest["warnings"] if warning not in in_own_rows]
    return [(label, line) for line in (*lines, *warnings)]
