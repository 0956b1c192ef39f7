"""The state in which every task finds a warm worker: that of a new process that has imported some modules.

After a task, what can be put back is, and anything else is a reason for the worker to end. What an import does (a
variable, a handler, a thread) joins the baseline, because the module is not imported again and relies on it.
"""

from __future__ import annotations

import _thread
import faulthandler
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from depalma.agent.monitor import process_tree
from depalma.agent.workers.environment import OF_A_TASK, Environment, variables_read
from depalma.agent.workers.library_globals import LibraryGlobals
from depalma.agent.workers.object_snapshot import ObjectSnapshot
from depalma.agent.workers.process_settings import ProcessSettings
from depalma.agent.workers.random_state import GlobalGenerators
from depalma.shipping import script_classes

#: Libraries keep some files open from their first use on; more than so many are a leak.
_SPARE_DESCRIPTORS = 64
#: Threads that were told to end may need a moment, and waiting for it costs less than a new worker.
_THREADS_END_S = 0.005
#: Looked for only after one in so many short tasks: leaked files, patches deep inside a library, and kernel settings
#: that native code has changed.
_SHORT_S, _SHORT_IN_A_ROW = 0.0001, 16


class Baseline:
    """The clean state of this process. There is one such object, made before the first task."""

    def __init__(self, environment: Environment, libraries: LibraryGlobals, on_import: Callable[[], None]) -> None:
        process_tree.become_subreaper()  # so that it sees a daemon that a task has started
        self.unshareable: list[str] = []  #: own modules whose import depended on its task
        self._environment = environment
        self._on_import = on_import
        self._libraries = libraries
        libraries.accept()
        self._own = ObjectSnapshot(libraries.own)
        self._settings = ProcessSettings()
        self._generators = GlobalGenerators()
        self._threads = _thread._count()
        self._children: set[int] = set()
        self._descriptor = _free_descriptor()
        self._tasks = 0
        self._tainted = ""  #: what the running task has changed for good
        self._watch_imports()

    def end_task(self) -> str:
        """Ends what a task has left running, and puts back what its answer depends on.

        Returns what it has changed that cannot be put back; empty if nothing.
        """
        try:
            setting, children = self._settings.put_back(thorough=False), self._kill_children()
            faulthandler.cancel_dump_traceback_later()
            self._own.clear_caches()  # what these two let go of may close its files, or print
            script_classes.put_back()
            return setting or children or self._tainted or self._threads_left()
        except BaseException as error:  # it may have broken anything, and its signal handlers may still raise
            return _broken_by(error)

    def restore(self, took_s: float) -> str:
        """Cleans up the rest, for the next task. Returns the same."""
        try:
            self._tasks += 1
            was_short = took_s < _SHORT_S and self._tasks % _SHORT_IN_A_ROW > 0
            setting = "" if was_short else self._settings.put_back(thorough=True)
            self._environment.put_back()
            self._generators.renew()
            if not was_short and _free_descriptor() > self._descriptor + _SPARE_DESCRIPTORS:
                return "the number of open files"
            return setting or self._module_state(was_short)
        except BaseException as error:
            return _broken_by(error)

    def _module_state(self, was_short: bool = False) -> str:
        libraries = self._libraries
        patched = "" if was_short and libraries.public_ones_are_untouched() else libraries.patched()
        return patched or (self._own.changed() if libraries.own else "")

    def _kill_children(self) -> str:
        if _children() == self._children:
            return ""
        process_tree.kill_descendants()
        # A library that has a pipe to one of them would use it again.
        return "the child processes" if self._children or _has_pipes() else ""

    def _threads_left(self) -> str:
        if _thread._count() != self._threads:
            until_s = time.monotonic() + _THREADS_END_S
            while _thread._count() > self._threads:
                if time.monotonic() > until_s:
                    return "the number of threads"
                time.sleep(0.0005)
            self._threads = _thread._count()
        return ""

    def _watch_imports(self) -> None:
        """Puts `_importing` around each outermost import. No public hook tells when an import has ended."""
        machinery = vars(sys.modules["_frozen_importlib"])
        find_and_load, main_thread = machinery["_find_and_load"], _thread.get_ident()

        def watched(name: str, *rest: Any) -> Any:
            # What another thread imports cannot be told from what the task does meanwhile: it counts as a change.
            if name in sys.modules or self._tainted or _thread.get_ident() != main_thread:
                return find_and_load(name, *rest)
            machinery["_find_and_load"] = find_and_load
            try:
                with self._importing():
                    return find_and_load(name, *rest)
            finally:
                machinery["_find_and_load"] = watched

        # Tracebacks and warnings leave out the frames of this file name.
        watched.__code__ = watched.__code__.replace(co_filename=find_and_load.__code__.co_filename)
        machinery["_find_and_load"] = watched

    @contextmanager
    def _importing(self) -> Iterator[None]:
        """Has what happens in the block join the baseline, but not what the task has done before."""
        settings: list[Any] = []
        with self._or_tainted():
            self._tainted = self._module_state()
            settings = self._settings.read()
        threads, children = _thread._count(), _children()
        set_by_task, self._environment.changed = self._environment.changed, {}
        try:
            with variables_read() as read:
                yield
        finally:
            self._environment.changed = set_by_task
            self._threads += _thread._count() - threads
            self._children |= _children() - children
            with self._or_tainted():
                self._accept_import(settings, read)
                self._on_import()

    def _accept_import(self, settings: list[Any], read: set[str]) -> None:
        inputs = read & set(map(os.fsdecode, self._environment.changed))  # what the import took from this task
        own = self._libraries.accept()
        if own:
            inputs |= read & OF_A_TASK | {"sys.path"} & self._settings.differences(settings).keys()
            self.unshareable += own if inputs else []
        if own or self._own.changed():
            self._own = ObjectSnapshot(self._libraries.own)
            self._libraries.accept()  # pickling may have imported more
        mixed = self._settings.accept_since(settings)
        self._generators.find()
        self._tainted = self._tainted or mixed or (f"a module that has read {min(inputs)}" if inputs else "")

    @contextmanager
    def _or_tainted(self) -> Iterator[None]:
        """No import of a task fails because the worker could not look at the process."""
        try:
            yield
        except Exception as error:
            self._tainted = _broken_by(error)


def _broken_by(error: BaseException) -> str:
    return f"what the worker relies on ({type(error).__name__})"


def _children() -> set[int]:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return set()
    return set(process_tree.children(os.getpid()))


def _has_pipes() -> bool:
    """Returns whether a pipe or a socket is open, besides the one to the agent."""
    targets = [os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")]
    return sum("/pipe:[" in target or "/socket:[" in target for target in targets) > 1


def _free_descriptor() -> int:
    fd = os.dup(0)
    os.close(fd)
    return fd
