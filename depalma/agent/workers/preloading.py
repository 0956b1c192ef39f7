"""Imports modules ahead in a process that forks, and finds those whose copy would not work like a new import."""

from __future__ import annotations

import importlib
import os
import sys
import traceback
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import accumulate
from types import FrameType, ModuleType

from depalma.agent.monitor import process_tree
from depalma.agent.workers import earlier_imports
from depalma.agent.workers.environment import (
    GPU_VARIABLES,
    PER_TASK_VARIABLES,
    RANK_VARIABLES,
    variables_used,
)
from depalma.agent.workers.forks import open_files, would_lose_threads
from depalma.agent.workers.library_globals import is_user_module
from depalma.agent.workers.random_state import note_numpy_generators, randomness_used

#: Any number of processes can read these through one descriptor.
_SHAREABLE_FILES = frozenset({"/dev/urandom", "/dev/random"})
_FILE_LOOKUPS = (open, os.open, os.stat, os.lstat)
_USES_OF_DIRECTORY = (os.getcwd, os.getcwdb, os.chdir)
#: These ask for the working directory only for tracebacks, help and debugging, or as a last resort.
_INDIFFERENT_TO_DIRECTORY = frozenset(
    {"importlib", "inspect", "multiprocessing", "rich", "tempfile", "torch", "transformers"}
)
#: These ask on behalf of their caller.
_MAKERS_OF_PATHS = frozenset({"posixpath", "pathlib"})


class _LeftOut(BaseException):
    """Aborts an import that needs an unforkable package. It is no ImportError, which the module might catch."""


class _Lookups:
    """What one import has looked for."""

    def __init__(self) -> None:
        self.modules: set[str] = set()
        self.has_listed_modules = False
        self.has_used_directory = False
        self.missed_paths: list[str] = []

    def note_call(self, caller: FrameType, event: str, function: object) -> None:
        """Notes the event of a built-in function, as `sys.setprofile` reports it."""
        if caller.f_code.co_filename.startswith(("<frozen importlib", "<frozen zip")):
            return  # Python itself looks for a module.
        if function in _USES_OF_DIRECTORY:
            self.has_used_directory |= _asking_package(caller) not in _INDIFFERENT_TO_DIRECTORY
        elif function in _FILE_LOOKUPS and event == "c_exception":
            self.missed_paths += earlier_imports.settings_missed_by(caller)


def _asking_package(frame: FrameType) -> str:
    """Returns the package for which a frame asks for the working directory."""
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return _asking_package(frame.f_back) if package in _MAKERS_OF_PATHS and frame.f_back else package


def _with_parents(name: str) -> Iterable[str]:
    """Returns `a`, `a.b` and `a.b.c` for the module `a.b.c`."""
    return accumulate(name.split("."), lambda parent, child: f"{parent}.{child}")


def _has_interrupted_module(error: BaseException) -> bool:
    return any(frame.f_code.co_name == "<module>" for frame, _ in traceback.walk_tb(error.__traceback__))


class Preloader:
    """Imports modules ahead of a fork. Meanwhile it is first on `sys.meta_path`, to block unforkable packages."""

    def __init__(self, root: str) -> None:
        #: The working directory of the imports. It is empty, like that of a task without files.
        self._directory = f"{root}/scratch/imports"
        self._trash = f"{root}/trash"
        self._unforkable: Collection[str] = ()
        self._failed: set[str] = set()
        self._lookups = _Lookups()  #: of the running import

    def load(self, names: Iterable[str], unforkable: Collection[str]) -> str:
        """Imports modules, except those that need one of the `unforkable` packages or submodules.

        Returns the first package that turns out to be unforkable too, after which this process must not fork. Otherwise
        it returns an empty string.
        """
        self._unforkable = unforkable
        try:
            os.makedirs(self._directory, mode=0o700, exist_ok=True)
            os.chdir(self._directory)
        except OSError:
            return ""  # The disk is full. Each task imports what it needs.
        sys.meta_path.insert(0, self)
        try:
            for name in names:
                package = name.partition(".")[0]
                if name in sys.modules or name in self._failed or package in self._failed:
                    continue
                if any(each in unforkable for each in _with_parents(name)):
                    continue
                changed_at_ns = os.stat(self._directory).st_mtime_ns
                is_forkable = self._import(name, package)
                if self._remove_files(changed_at_ns) or not is_forkable:
                    return package
            return ""
        finally:
            sys.meta_path.remove(self)

    def _remove_files(self, changed_at_ns: int) -> bool:
        """Empties the directory. Returns whether it had files, even if another process has removed them first."""
        names = os.listdir(self._directory)
        for name in names:
            with suppress(OSError):
                os.rename(f"{self._directory}/{name}", f"{self._trash}/{os.urandom(8).hex()}")
        return bool(names) or os.stat(self._directory).st_mtime_ns != changed_at_ns

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Aborts the import of an unforkable package, and leaves all others to the next finder."""
        self._lookups.modules.add(name)
        if name in self._unforkable:
            raise _LeftOut

    def iter_modules(self, prefix: str = "") -> list[tuple[str, bool]]:
        """Notes that `pkgutil` lists all top-level modules, of which this finder has none."""
        self._lookups.has_listed_modules = True
        return []

    def _import(self, name: str, package: str) -> bool:
        """Imports one module, and returns whether forks of this process would still behave like new processes.

        They would not if the import has started threads or children, opened files, read a task's variables, listed all
        modules, or asked for the working directory. Nor would they after half an import, whose effects stay, and which
        a task would run a second time.
        """
        files_before, modules_before = Counter(open_files()), len(sys.modules)
        lookups = self._lookups = _Lookups()
        with randomness_used(lookups.note_call) as randomness, variables_used() as variables:
            try:
                importlib.import_module(name)
            except BaseException as error:  # The task that needs the module will import it, and see why that fails.
                if _has_interrupted_module(error):
                    return False
                self._failed.add(name)
        if not lookups.modules.isdisjoint(self._unforkable):
            return False  # It was aborted, or after a bare `except:` it has gone on without that package.
        if is_user_module(getattr(sys.modules.get(name), "__dict__", {})):
            return False  # A newer code tree hides the library of this name.
        if name in sys.modules:
            earlier_imports.note_settings(package, variables, lookups.missed_paths)
            earlier_imports.note_modules(package, lookups.modules)

        if lookups.has_listed_modules:
            return False  # It looks for plugins, which a project may have.
        if process_tree.children(os.getpid()) or would_lose_threads():
            return False
        # All forks would share the position in a file, a connection, or the context of a GPU (/dev/nvidia0, /dev/kfd).
        opened = Counter(open_files()) - files_before
        if opened.keys() - _SHAREABLE_FILES:
            return False
        if "HF_HUB_CACHE" in variables and "DEPALMA_HUB_DATA" in os.environ:
            return False  # Each worker of such a job has a cache of its own.
        if variables & (PER_TASK_VARIABLES | GPU_VARIABLES | {"PWD"}):
            return False
        if variables & RANK_VARIABLES and "DEPALMA_GANG_SIZE" in os.environ:
            return False
        if lookups.has_used_directory:
            return False  # The working directory of a task is not the one of this process.
        if randomness:
            for module in list(sys.modules.values())[modules_before:]:
                if type(module) is ModuleType:
                    note_numpy_generators(vars(module).values())
        return True
