"""Keeps code that `result --code` has fetched from running with the modules of another directory."""

from __future__ import annotations

import os
from pathlib import Path

from depalma.client.project.request import ProjectError
from depalma.model.software.projects import FETCHED_LOCK


def fetched_around(directory: Path) -> Path | None:
    """Returns the top of the code that `result --code` has fetched, if a directory lies in such code; else None."""
    directory = directory.resolve()
    return next((one for one in (directory, *directory.parents) if os.path.exists(one / FETCHED_LOCK)), None)


def check_is_sent(directory: Path, root: Path | None) -> None:
    """Raises ProjectError if a directory lies in fetched code that would not be sent, so that tasks would run other
    code.

    `root` is the top of the project snapshot. Without one, tasks import from the current directory.
    """
    fetched = fetched_around(directory)
    if fetched is None or (root or Path()).resolve().is_relative_to(fetched):
        return
    if root is None or not _is_sent_with_project(fetched, root.resolve()):
        raise ProjectError(
            f"{fetched} holds the code of an earlier job, and would not be sent with this one. "
            "To run that code, go to that directory and submit from there with --project ."
        )


def _is_sent_with_project(directory: Path, root: Path) -> bool:
    """Returns whether a directory is part of the project snapshot of `root`, and not outside it or ignored."""
    from depalma.client.project.project_snapshot import ProjectSnapshot

    return directory.is_relative_to(root) and any(
        root / found.name == directory for found in ProjectSnapshot(root).files
    )
