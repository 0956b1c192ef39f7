"""Imports modules ahead in a process that forks, and finds those whose copy would not work like a new import."""

from __future__ import annotations

import _thread
import importlib
import os
import sys
from collections.abc import Collection, Iterable
from types import ModuleType

from depalma.agent.monitor import process_tree
from depalma.agent.workers.environment import OF_A_TASK, variables_read
from depalma.agent.workers.library_globals import is_own
from depalma.agent.workers.random_state import note_numpy_generators, randomness_used


class _LeftOut(BaseException):
    """Ends the import of a module that needs an unforkable one. No ImportError: it must not go on without it."""


class Preloader:
    """Imports ahead; meanwhile it is the first finder of modules."""

    def __init__(self) -> None:
        self._unforkable: Collection[str] = ()
        self._failed: set[str] = set()

    def load(self, names: Iterable[str], unforkable: Collection[str]) -> str:
        """Imports modules, but nothing of the `unforkable` packages.

        Returns a package that has turned out to be one too: this process must not fork any more. Empty if none has.
        """
        self._unforkable = unforkable
        sys.meta_path.insert(0, self)
        try:
            for name in names:
                package = name.partition(".")[0]
                if name not in sys.modules and not {name, package} & self._failed and not self._import(name, package):
                    return package
            return ""
        finally:
            sys.meta_path.remove(self)

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Finds nothing, and refuses what is unforkable."""
        if name in self._unforkable:
            raise _LeftOut

    def _import(self, name: str, package: str) -> bool:
        """Returns whether this process may still fork."""
        descriptors, modules = os.listdir("/proc/self/fd"), len(sys.modules)
        with randomness_used() as rng, variables_read() as variables:
            try:
                importlib.import_module(name)
            except BaseException:  # user code; the task that needs it will import it, and see why it fails
                self._failed.add(name)
        # A fork copies neither threads nor children, and locks that threads hold would stay locked.
        if _thread._count() or process_tree.children(os.getpid()):
            return False
        if package not in sys.modules:  # if parts of it are left, the next import would not bind them to it
            return not any(each.startswith(f"{package}.") for each in sys.modules)
        if not is_own(getattr(sys.modules.get(name), "__dict__", {})):
            for module in list(sys.modules.values())[modules:] if rng else ():
                note_numpy_generators(vars(module).values() if type(module) is ModuleType else ())
            return True  # libraries reckon with forks
        return not (rng or variables & OF_A_TASK or os.listdir("/proc/self/fd") != descriptors)
