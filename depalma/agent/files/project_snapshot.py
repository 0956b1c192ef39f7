"""Where the tasks of a project start in their copy of its snapshot, and how they find its own packages there."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec

from depalma.agent.workers.project_copy import COPY_SUFFIX, SNAPSHOT_DIRECTORY, search_paths
from depalma.model.jobs import JobSpec, has_staged_files
from depalma.model.nesting import JOB_PROJECT
from depalma.model.submit_directory import SUBMIT_DIR_ID


def with_project(variables: dict[str, str], spec: JobSpec, root: Path, user: str) -> dict[str, str]:
    """Returns the variables of a job, with those that describe its project."""
    for name in (JOB_PROJECT, SNAPSHOT_DIRECTORY):  # They may have come with the environment of another task.
        variables.pop(name, None)
    project = spec.project
    if project is not None:
        variables[JOB_PROJECT] = msgspec.json.encode(project).decode()
    if project is not None and project.source is not None:
        variables[SNAPSHOT_DIRECTORY] = f"{root}/trees/{user or '-'}/{project.source.digest}"
        variables.pop(SUBMIT_DIR_ID, None)  # The snapshot is used even where the original is shared.
    return variables


def start_directory(spec: JobSpec, scratch: str) -> str:
    """Returns the working directory of a task; empty for its scratch directory."""
    if spec.cwd and spec.image is not None:
        return ""  # It may exist only in the image, so the launcher enters it.
    if spec.cwd or spec.project is None or spec.project.source is None:
        return spec.cwd
    return os.path.normpath(f"{_top_of_copy(spec, scratch)}/{spec.project.directory}")


def command_paths(spec: JobSpec, scratch: str, of_job: Mapping[str, str]) -> dict[bytes, bytes]:
    """Returns PATH and PYTHONPATH of a command, which name its own copy of the snapshot."""
    paths = search_paths(_top_of_copy(spec, scratch), spec.project.import_paths if spec.project else (), of_job)
    return {name.encode(): os.fsencode(value) for name, value in paths.items()}


def _top_of_copy(spec: JobSpec, scratch: str) -> str:
    return scratch if has_staged_files(spec) else scratch + COPY_SUFFIX
