"""Gives tasks their arguments and the files that they start with."""

from __future__ import annotations

from pathlib import Path

from depalma.agent.core.needs import BlobNeed
from depalma.agent.launch.feature import Feature, Preparer
from depalma.agent.launch.plan import LaunchPlan, Process, Role
from depalma.agent.scratch.needs import StagedFilesNeed
from depalma.agent.workers.argument_files import read_item
from depalma.model.jobs import has_staged_files
from depalma.model.protocol import Assignment


class FilesFeature(Feature):
    """Inputs, data sets, the files of other jobs, and the argument of each command of a map."""

    def __init__(self, root: Path, fetch_blob: Preparer, stage_files: Preparer) -> None:
        self._blobs = root / "blobs" / "cache"
        self.preparers = {BlobNeed: fetch_blob, StagedFilesNeed: stage_files}

    def add_to(self, plan: LaunchPlan) -> None:
        plan.has_staged_files = has_staged_files(plan.spec)
        plan.wrappers.append(self._with_argument)

    def _with_argument(self, process: Process) -> Process:
        """Puts the task's argument in the place of each `{}`, or else at the end."""
        if process.role is not Role.COMMAND or process.attempt is None:
            return process
        argument = self._argument_of(process.attempt.argument)
        if argument is None:
            return process
        text = argument.decode("utf-8", "surrogateescape")
        if any("{}" in word for word in process.argv):
            return process._replace(argv=[word.replace("{}", text) for word in process.argv])
        return process._replace(argv=[*process.argv, text])

    def _argument_of(self, assignment: Assignment) -> bytes | None:
        """Returns a task's argument, from its assignment or the cached blob that this names; None if it has none."""
        if not assignment.argument_blob:
            return assignment.argument
        path, item = self._blobs / assignment.argument_blob, assignment.argument_item
        return read_item(str(path), item) if item >= 0 else path.read_bytes()
