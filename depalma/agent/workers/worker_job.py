"""A job as a worker knows it."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from depalma.agent.monitor.same_directory import is_shared
from depalma.agent.workers.messages import CALLER_PYTHON
from depalma.agent.workers.project_copy import SOURCE_TREE
from depalma.agent.workers.python_path import PythonPath
from depalma.model.function_names import find
from depalma.model.in_task import CHECKPOINT_VARIABLE, HIDES_POSITION
from depalma.shipping import loaded_functions, results

#: As in model/submit_directory.py, which workers do not import.
_SUBMIT_DIR_ID, _SUBMIT_UMASK = "DEPALMA_SUBMIT_DIR_ID", "DEPALMA_SUBMIT_UMASK"


class WorkerJob:
    """What the tasks of a job share in this worker."""

    def __init__(self, shared: tuple[Any, ...], rest: tuple[Any, ...]) -> None:
        self.key, self.reference, self.pickled, self.path = shared[:4]
        self.environment, self.cwd, self.isolation, self.log_levels, self._unset = shared[4:]
        self.user_code, self.has_one_task, self.outputs, self.preload = rest
        self.checkpoint: str = self.environment.get(CHECKPOINT_VARIABLE, "")
        self.hides_position = HIDES_POSITION in self.environment
        python_path = self.environment.get("PYTHONPATH", "")
        self.search_paths = self.environment.get("PATH"), python_path
        self.python_path = PythonPath(python_path, has_project=SOURCE_TREE in self.environment)
        self.caller_python: str = self.environment.get(CALLER_PYTHON) or results.PYTHON
        self._directory_id = self.environment.pop(_SUBMIT_DIR_ID, "") if self.cwd else ""  #: until it was found
        self._umask = self.environment.pop(_SUBMIT_UMASK, "")
        self._function: Callable[..., Any] | None = None

    @property
    def variables(self) -> dict[str, str | None]:
        """The variables of the job, with None for those that it removes."""
        return dict.fromkeys(self._unset) | dict(self.environment)

    def check_directory(self) -> None:
        """Makes sure, once, that a job which is to run in its caller's directory finds it, and adopts the umask.

        Errors: RuntimeError if this host has another directory there, or none.
        """
        if not self._directory_id:
            return
        if not is_shared(self.cwd, self._directory_id.encode()):
            raise RuntimeError(
                f"the call was to run in its caller's directory {self.cwd}, which {self.environment['DEPALMA_HOST']} "
                "does not share; if it needs no files from there, pass in_scratch=True"
            )
        self._directory_id = ""
        uid, _, umask = self._umask.partition(":")
        if uid == str(os.getuid()):
            os.umask(int(umask) & 0o777)

    def function(self) -> Callable[..., Any]:
        """Returns the job's function. Errors: whatever its module raises."""
        if self.reference:
            if self._function is None:
                self._function = find(self.reference)
            return self._function
        if not (self.pickled or self.path):
            raise RuntimeError("neither the job nor the task's argument names a function")
        if self.has_one_task:
            return loaded_functions.load(self.pickled or self.path)[0]
        return loaded_functions.function_of(self.pickled or self.path, self.key)
