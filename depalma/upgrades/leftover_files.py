"""Reads the index of the files that a task has left on its host under a release before 0.4. [pure]"""

from __future__ import annotations

from depalma.model.data.working_directory import LeftoverFile


def mode_of(file: LeftoverFile) -> int:
    """Returns the permission bits of a file. Such an index says only whether the file is executable."""
    return file.mode or (0o755 if file.executable else 0o644)
