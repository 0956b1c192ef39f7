"""Runs the tool that a lock belongs to."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path

from depalma.client.project.credentials import without_credentials
from depalma.client.project.request import ProjectError
from depalma.common.files.package_files import PackageProblem, run_tool


def unusable(lock: Path, reason: str, remedy: str) -> ProjectError:
    """Returns the error for a lock that cannot be honoured."""
    other_ways = "name another file with --project, or use --project installed in the project's environment"
    return ProjectError(f"{lock} cannot be used: {without_credentials(reason)}\n{remedy}. Or {other_ways}")


def ask(lock: Path, program: str, *words: str, variables: Mapping[str, str] | None = None, remedy: str = "") -> str:
    """Runs the tool that owns a lock in the lock's directory, and returns its output. Errors: ProjectError."""
    if shutil.which(program) is None:
        raise unusable(lock, f"{program} is needed to read it, and is not on PATH", remedy or f"Install {program}")
    try:
        return run_tool(program, *words, variables=variables, directory=lock.parent)
    except PackageProblem as error:
        reason = f"`{program} {' '.join(words)}` has failed:\n{error}"
        raise unusable(lock, reason, remedy or f"If the lock is out of date, run `{program} lock`") from None
