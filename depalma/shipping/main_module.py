"""The module `__main__` of a worker, and of the processes that a task starts: it shows the worker's script.

`pickle`, `multiprocessing` and `typing.get_type_hints` find the functions and classes of a script there, by name.
"""

from __future__ import annotations

import operator
import os
import sys
from contextlib import suppress
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from depalma.shipping import loading, preparation, script, source_results
from depalma.shipping.rebuilding import Applied

#: The program that the process was started with still runs, so its module has to stay alive.
_replaced: list[ModuleType] = []


def install() -> None:
    """Replaces `__main__`, once for the life of the process."""
    _replaced.append(sys.modules["__main__"])
    sys.modules["__main__"] = sys.modules["__mp_main__"] = _ScriptModule("__main__")


class _ScriptModule(ModuleType):
    """A module whose attributes are the worker's globals of the script."""

    @property
    def __dict__(self) -> dict[str, Any]:  # type: ignore[override]
        return script.main

    @property
    def __spec__(self) -> ModuleSpec:  # type: ignore[override]
        """A spec whose name brings the task's script along when `multiprocessing` pickles it for a child process."""
        return ModuleSpec(_NameForChildren("__main__"), None)

    def __getattr__(self, name: str) -> Any:
        # The file is not on this host. Libraries are prepared for a main module without one, as a notebook has.
        if name != "__file__":
            for names in (script.main, script.foreign_names):
                if name in names:
                    return names[name]
        raise AttributeError(f"module '__main__' has no attribute {name!r}")

    def __setattr__(self, name: str, value: object) -> None:
        script.main[name] = value

    def __delattr__(self, name: str) -> None:
        if name not in script.main:
            raise AttributeError(name)
        del script.main[name]


class _NameForChildren(str):
    """The name of the main module. The process that unpickles it gets the task's script.

    The first thing that `multiprocessing` sends to a child of `spawn` or `forkserver` has the name of the main module,
    for the child to import. The script cannot be imported here, so its pickles go with the name instead. The child ends
    up with the plain name `__main__`, for which it imports nothing.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        """Unpickles as the plain name `__main__`, after giving the child the task's surroundings and script."""
        steps = _surroundings_for_child()
        if pickles := script.pickles_for_children():
            # The child needs the search path first, to find Depalma and the user's modules.
            steps.append(Applied(setattr, Applied(__import__, "sys"), "path", sys.path))
            root, given = loading.root_directory(), loading.given
            steps.append(Applied(_load_in_child, root, given, pickles, source_results.pickled_table))
        return operator.getitem, ([*steps, "__main__"], -1)


def _surroundings_for_child() -> list[Applied]:
    """Returns the steps that give a child of `forkserver` the variables, directory, stdout and stderr of this process.

    It would have those of the call that started its server. Any other child inherits them, and needs no steps.
    """
    from multiprocessing import context, reduction

    if getattr(context.get_spawning_popen(), "method", "") != "forkserver":
        return []
    variables = Applied(getattr, Applied(__import__, "os"), "environb")
    steps = [
        Applied(operator.methodcaller("clear"), variables),
        Applied(operator.methodcaller("update", dict(os.environb)), variables),
        Applied(os.chdir, os.getcwd()),  # `multiprocessing` does that only after the script is loaded.
    ]
    for number in (1, 2):
        with suppress(OSError):  # The call has closed it.
            os.fstat(number)
            passed = Applied(operator.methodcaller("detach"), reduction.DupFd(number))
            steps += [Applied(os.dup2, passed, number), Applied(os.close, passed)]
    return steps


def _load_in_child(root: str, given: dict[str, str], pickles: dict[bytes, script.Role], results: bytes) -> None:
    """Loads the task's script in a child process of `multiprocessing`, so that the child finds its functions in
    `__main__`.
    """
    if script.is_in_worker():
        return  # the task itself has copied the name
    install()
    loading.enter(root, ())
    loading.given = given
    source_results.begin_task(results)
    script.begin_task(lambda: None)
    preparation.is_initialized = True  # The pickle of a call would run the initializer.
    for data, role in pickles.items():
        script.load(data, role)
