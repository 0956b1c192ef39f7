"""Gives tasks their arguments and the files that they start with."""

from __future__ import annotations

from pathlib import Path

from depalma.agent.core.events import LocalAttempt
from depalma.agent.core.needs import BlobNeed
from depalma.agent.core.worker_key import THREAD_VARIABLES
from depalma.agent.launch.basics import bash_of
from depalma.agent.launch.feature import Feature, Preparer
from depalma.agent.launch.plan import LaunchPlan, Process, Role
from depalma.agent.scratch.needs import StagedFilesNeed
from depalma.agent.workers.argument_files import read_item
from depalma.model.jobs import JOB_SLOT, has_staged_files
from depalma.model.protocols.agents import Assignment
from depalma.model.submission.cells import fills_options, own_outputs, own_variable
from depalma.model.submission.typed_commands import argv_of, with_typed_words


class FilesFeature(Feature):
    """Inputs, data sets, the files of other jobs, and the argument of each command of a map."""

    def __init__(self, root: Path, fetch_blob: Preparer, stage_files: Preparer) -> None:
        self._blobs = root / "blobs" / "cache"
        self.preparers = {BlobNeed: fetch_blob, StagedFilesNeed: stage_files}

    def add_to(self, plan: LaunchPlan) -> None:
        plan.has_staged_files = has_staged_files(plan.spec)
        plan.wrappers.append(self._as_it_runs)
        if fills_options(plan.spec):
            plan.wrappers.append(self._with_own_variables)

    def _argument(self, attempt: LocalAttempt) -> str | None:
        argument = read_argument(attempt.argument, self._blobs)
        return None if argument is None else argument.decode("utf-8", "surrogateescape")

    def _with_own_variables(self, process: Process) -> Process:
        """Fills the job's variables with a task's values, and the numbers of threads, which may be copies of one."""
        if process.attempt is None or (text := self._argument(process.attempt)) is None:
            return process
        spec, variables = process.attempt.job.spec, process.variables
        names = variables.keys() & {*spec.env, *THREAD_VARIABLES}
        return process._replace(
            variables=variables | {one: own_variable(spec, one, variables[one], text) for one in names}
        )

    def _as_it_runs(self, process: Process) -> Process:
        """Turns a command as it was typed into what the task runs, with the task's argument."""
        if process.role is not Role.COMMAND or process.attempt is None:
            return process
        spec, task = with_typed_words(process.attempt.job.spec, process.argv), process.attempt.ref[1]
        text = self._argument(process.attempt)
        if text is not None and fills_options(spec):
            process.attempt.outputs = own_outputs(spec, text)
        index = spec.indices[task] if spec.indices else task
        return process._replace(argv=argv_of(spec, text, index, process.variables.get(JOB_SLOT, ""), bash_of(spec)))


def read_argument(assignment: Assignment, cache: Path) -> bytes | None:
    """Returns a task's argument, from its assignment or the cached blob that this names; None if it has none."""
    if not assignment.argument_blob:
        return assignment.argument
    path, item = cache / assignment.argument_blob, assignment.argument_item
    return read_item(str(path), item) if item >= 0 else path.read_bytes()
