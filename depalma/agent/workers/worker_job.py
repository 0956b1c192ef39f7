"""A job as a worker knows it."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from importlib.machinery import PathFinder
from typing import Any

from depalma.agent.monitor.same_directory import is_shared
from depalma.agent.workers.messages import CALLER_PYTHON
from depalma.agent.workers.project_copy import SOURCE_TREE
from depalma.model.attempts.in_task import CHECKPOINT_VARIABLE, HIDES_POSITION
from depalma.model.software.function_names import find
from depalma.shipping import loaded_functions, loading, results

#: As in model/data/submit_directory.py, which workers do not import.
_SUBMIT_DIR_ID, _SUBMIT_UMASK = "DEPALMA_SUBMIT_DIR_ID", "DEPALMA_SUBMIT_UMASK"


class PythonPath:
    """The entries of one value of PYTHONPATH, which go into `sys.path` behind the code tree, as for a command.

    A relative entry depends on the task's working directory, and an empty entry means that directory. In a project, it
    means the worker's copy of it, since a worker keeps modules from call to call.
    """

    def __init__(self, value: str, *, has_project: bool = False) -> None:
        self._entries = value.split(os.pathsep) if value else []
        relative = [entry for entry in self._entries if not os.path.isabs(entry)]
        self.has_relative_entries = any(relative) if has_project else bool(relative)

    def add_absolute_entries(self, *, project: str = "", last: str = "") -> None:
        """Adds the entries that all tasks share, and then `last`. `project` is the caller's directory in a project."""
        for_empty = "" if self.has_relative_entries else project
        entries = filter(os.path.isabs, [*(entry or for_empty for entry in self._entries), last])
        directories = [os.path.abspath(entry) for entry in entries if entry != sys.path[0]]
        sys.path[1:] = [*directories, *(entry for entry in sys.path[1:] if entry not in directories)]
        for directory in directories:
            sys.path_importer_cache.pop(directory, None)

    def add_relative_entries(self) -> None:
        """Adds the other entries for the present working directory, each behind those that precede it."""
        position = 1
        for entry in self._entries:
            directory = os.path.abspath(entry)
            if not os.path.isabs(entry):
                sys.path_importer_cache.pop(directory, None)  # An earlier task may have had other files there.
                if directory not in sys.path[:position]:
                    sys.path[position:] = [directory, *(other for other in sys.path[position:] if other != directory)]
            if directory in sys.path:
                position = max(position, sys.path.index(directory) + 1)

    def check_imported(self) -> None:
        """Raises RuntimeError if a call would get a module of an earlier job in place of its own."""
        if self.has_relative_entries and (names := self.imported_earlier()):
            raise RuntimeError(
                f"this worker has already imported {names[0]} from elsewhere than the job's PYTHONPATH; "
                "give that directory by its absolute path"
            )

    def imported_earlier(self) -> list[str]:
        """Returns the loaded modules that a new Python would take from a relative entry instead."""
        directories = [os.path.abspath(entry) for entry in self._entries if not os.path.isabs(entry)]
        found = []
        for name, module in sys.modules.copy().items():
            # Depalma has to be the agent's, wherever the job has another.
            if "." in name or name.startswith("_") or name == "depalma" or loading.is_shipped(name):
                continue
            own = PathFinder.find_spec(name, directories)
            file = own and own.origin and getattr(module, "__file__", None)
            if own and own.origin and file and os.path.realpath(own.origin) != os.path.realpath(file):
                first = PathFinder.find_spec(name)
                if first and first.origin == own.origin:
                    found.append(name)
        return found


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
