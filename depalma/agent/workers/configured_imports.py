"""Finds the packages that a task imports after its user's code has set a variable, as for `JAX_ENABLE_X64`.

These must not be imported ahead of a fork, where that code has not run. Which variables they read does not matter,
since native code and loops over `os.environ` cannot be watched.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

from depalma.agent.workers.environment import SEARCH_PATH_VARIABLES, Environment, current_entries, variables_used
from depalma.agent.workers.library_globals import is_user_module

#: The worker itself may import these after any call.
_NEVER_CONFIGURED = sys.stdlib_module_names | {"cloudpickle", "depalma", "msgspec"}
#: Most helpers that set seeds also set PYTHONHASHSEED, which only a new Python obeys.
_IGNORED_VARIABLES = SEARCH_PATH_VARIABLES | {"PYTHONHASHSEED"}


class ConfiguredImports:
    """Watches the imports of the tasks of one process."""

    def __init__(self, environment: Environment) -> None:
        self.packages: set[str] = set()  #: and the submodules of those that precede the variable
        self._environment = environment
        self._has_module_set_variable = False  #: unlike those of a call, such a variable stays
        self._loaded_before: set[str] | None = None  #: the modules that precede the variable, during an import

    @contextmanager
    def watching(self, name: str) -> Iterator[set[str]]:
        """Runs around the outermost import of a module, and collects the variables that it uses."""
        of_call = set(self._environment.set_by_task(current_entries())) - _IGNORED_VARIABLES
        self._loaded_before = set(sys.modules) - {name} if of_call or self._has_module_set_variable else None
        try:
            with variables_used(self._note_change) as used:
                yield used
        finally:
            if self._loaded_before is not None:
                imported = set(sys.modules) - self._loaded_before
                outermost = (module for module in imported if module.rpartition(".")[0] not in imported)
                self.packages.update(each for each in outermost if each.partition(".")[0] not in _NEVER_CONFIGURED)

    def _note_change(self, variable: str) -> None:
        if variable not in _IGNORED_VARIABLES and _is_users_import():
            self._has_module_set_variable = True
            self._loaded_before = self._loaded_before or set(sys.modules)


def _is_users_import() -> bool:
    """Returns whether the innermost module being imported is the user's. It may call a library, as `load_dotenv()`."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()) if frame.f_code.co_name == "<module>")
    innermost = next(frames, None)
    return innermost is not None and is_user_module(innermost.f_globals)
