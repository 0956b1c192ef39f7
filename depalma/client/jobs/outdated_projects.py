"""Tells the user that `retry` or a copy runs a project snapshot which lacks their edits."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from depalma.client.api_call import ApiCall
from depalma.client.routes import jobs as job_routes
from depalma.errors import ArchiveError, DepalmaError
from depalma.model.output.advice import command_with_edits

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson, ProjectJson


#: Of many jobs that are retried together, only the first are looked at.
_CHECKED_JOBS = 10
_NAMED_FILES = 3


def notes_on_edits(jobs: Sequence[int], task: int | None = None) -> ApiCall[list[str]]:
    """Returns a sentence for each project snapshot of these jobs whose project is on this machine and has changed.

    `task` is given if only that task of the job is run again.
    """
    notes: dict[str, str] = {}
    for job_id in jobs[:_CHECKED_JOBS]:
        digest = ""
        try:
            job = yield from job_routes.job(job_id)
            project = (job["asked"] or {}).get("project") or {}
            digest = source["digest"] if (source := project.get("source")) and project.get("name") else ""
            if digest and digest not in notes:
                notes[digest] = yield from _note(job, task, project, digest)
        except (ArchiveError, DepalmaError, OSError) as error:  # The job runs already, so this must not fail the call.
            if digest:
                notes[digest] = f"this runs the snapshot of job {job_id}, which may lack your edits ({error})"
            break
    return list(filter(None, notes.values()))


def _note(job: JobViewJson, task: int | None, project: ProjectJson, digest: str) -> ApiCall[str]:
    """Names the local files that differ from the job's project snapshot, and how to run them; empty if none differ."""
    from depalma.client.project.edits import changed_files, local_root, script_directory  # Most jobs have no project.

    root, is_partial = local_root(project["name"]), project.get("is_partial", False)
    if root is None or not (changed := (yield from changed_files(root, digest, is_partial=is_partial))):
        return ""
    files = ", ".join(changed[:_NAMED_FILES]) + (", …" if changed[_NAMED_FILES:] else "")
    submitted = time.strftime("%Y-%m-%d %H:%M", time.localtime(job["submitted_at"]))
    directory = project.get("directory", "")
    start = os.path.relpath(root / directory)
    has_script = (job["asked"] or {}).get("has_script")
    of_script = script_directory(root, directory, job["command_line"]) if has_script else ""
    how = command_with_edits(job, start, task, of_script) if job["kind"] == "command" else "run your program again"
    return (
        f"this runs the snapshot of job {job['id']} ({submitted}), and the project has changed since ({files}); "
        f"for your edits: {how}"
    )
