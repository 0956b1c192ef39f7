"""A job as a worker knows it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from depalma.agent.workers.messages import CALLER_PYTHON
from depalma.agent.workers.python_path import PythonPath
from depalma.model.function_names import find
from depalma.model.in_task import CHECKPOINT_VARIABLE
from depalma.shipping import loaded_functions, results


class WorkerJob:
    """What the tasks of a job share in this worker."""

    def __init__(self, shared: tuple[Any, ...], rest: tuple[Any, ...]) -> None:
        self.key, self.reference, self.pickled, self.path = shared[:4]
        self.environment, self.cwd, self.limits, self.log_levels = shared[4:]
        self.user_code, self.of_user, self.has_one_task, self.outputs = rest
        self.checkpoint: str = self.environment.get(CHECKPOINT_VARIABLE, "")
        python_path = self.environment.get("PYTHONPATH", "")
        self.search_paths = self.environment.get("PATH"), python_path
        self.python_path = PythonPath(python_path)
        self.caller_python: str = self.environment.get(CALLER_PYTHON) or results.PYTHON
        self._function: Callable[..., Any] | None = None

    def function(self) -> Callable[..., Any]:
        """Returns the job's function. Errors: whatever its module raises."""
        if self.reference:
            if self._function is None:
                self._function = find(self.reference)
            return self._function
        if not (self.pickled or self.path):
            raise RuntimeError("neither the job nor the task's argument names a function")
        if self.has_one_task:
            return loaded_functions.load(self.pickled or self.path)
        return loaded_functions.function_of(self.pickled or self.path, self.key)
