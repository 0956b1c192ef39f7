"""The state in which every task finds a warm worker: that of a new process that has imported some modules.

Tasks share a process, so one could leave patched modules, variables or threads to the next. A fork for each task would
prevent that, but costs a hundred times as much as a short task. Intercepting changes by patching the interpreter broke
with new versions of Python (docs/adr/0040). So the worker compares itself with a baseline: on a time budget within a
job, and completely before a task of another job.

After a task, whatever can be put back is put back. Any other change makes the worker *tainted*, and it ends. What an
import does (a variable, a handler, a thread) joins the baseline: the module is not imported again, and relies on it.

The checks return what has made the worker tainted, in words for the agent's log, or None if it is clean.
"""

from __future__ import annotations

import _thread
import faulthandler
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from depalma.agent.monitor import process_tree
from depalma.agent.workers import background_work, earlier_imports
from depalma.agent.workers.configured_imports import ConfiguredImports
from depalma.agent.workers.environment import PER_TASK_VARIABLES, Entries, Environment, current_entries
from depalma.agent.workers.forks import open_files
from depalma.agent.workers.import_hook import ImportHook
from depalma.agent.workers.library_globals import LibraryGlobals
from depalma.agent.workers.object_baseline import ObjectBaseline
from depalma.agent.workers.process_settings import ProcessSettings
from depalma.agent.workers.random_state import GlobalGenerators
from depalma.agent.workers.time_budget import TimeBudget
from depalma.shipping import script_classes

#: Libraries keep some files open from their first use on; more than so many are a leak.
_SPARE_DESCRIPTORS = 64
#: Threads that were told to end may need a moment, and waiting for it costs less than a new worker.
_THREADS_END_S = 0.005
#: Comparing all installed modules takes longer than a short task. It is done after each of a job's first tasks, which
#: catches every function that patches on each call, and from then on within this budget.
_ALWAYS_CHECKED_TASKS = 8
_BURST_S, _SHARE = 0.005, 0.01
#: In a run of tasks as short as this, of which none has changed a setting, only one in so many is checked in full.
_SHORT_S, _SHORT_IN_A_ROW = 0.0001, 16


class _BeforeImport(NamedTuple):
    """The process when an import began, including what the running task had changed by then."""

    settings: list[Any]
    variables: Entries
    threads: int
    children: set[int]


class Baseline:
    """The clean state of this process. There is one such object, made before the first task."""

    def __init__(self, environment: Environment, libraries: LibraryGlobals, on_import: Callable[[], None]) -> None:
        process_tree.become_subreaper()  # so that it sees a daemon that a task has started
        ImportHook(self._importing)
        self.configured = ConfiguredImports(environment)
        self.knows_directory = False  #: an import has read PWD, or is the user's and may have read files there
        self.stopped_work: list[str] = []  #: what the last task has left running
        self._environment = environment
        self._on_import = on_import
        self._libraries = libraries
        libraries.accept()
        self._user_globals = ObjectBaseline(libraries.of_users)
        self._settings = ProcessSettings()
        self._generators = GlobalGenerators()
        self._threads = _thread._count()
        self._children: set[int] = set()
        self._descriptor = _free_descriptor()
        self._pipes = _count_pipes()
        self._budget = TimeBudget(_BURST_S, _SHARE)
        self._tasks_of_job = 0
        self._skipped_checks = False  #: after the last task
        self._tainted: str | None = None  #: found during an import, while the task still ran

    def end_task(self, took_s: float) -> str | None:
        """Cleans up before a task is answered: restores settings, and kills child processes.

        Returns what has tainted the worker, or None.
        """
        self._tasks_of_job += 1
        self.stopped_work = []
        try:
            self._skipped_checks = self._may_skip_checks(took_s)
            setting = None if self._skipped_checks else self._settings.put_back()
            children = self._kill_children()
            faulthandler.cancel_dump_traceback_later()
            self._user_globals.clear_caches()  # Objects that the next two calls free may still flush files or print.
            script_classes.put_back()
            change = setting or children or self._tainted or self._threads_left()
            if change:  # The threads end with this worker.
                self.stopped_work += background_work.threads()
        except BaseException as error:  # The task may have broken anything, and its signal handlers may still raise.
            return _broken_by(error)
        return change

    def restore(self) -> str | None:
        """Finishes the clean-up after a task's answer, as far as the next task of the same job needs it.

        Returns what has tainted the worker, or None.
        """
        try:
            self._generators.renew()
            change = None
            if not self._skipped_checks:
                self._environment.put_back()
                change = self._files_leaked() or self._check_libraries_if_due()
            if change or not self._libraries.of_users:
                return change
            return self._user_globals.changed()
        except BaseException as error:
            return _broken_by(error)

    def end_job(self) -> str | None:
        """Runs the checks that were skipped, so that no job sees another's changes. Returns the taint, or None."""
        self._tasks_of_job = 0
        if not (self._skipped_checks or self._user_globals.skipped_large):
            return None
        try:
            self._environment.put_back()
            return (
                self._settings.put_back()
                or self._files_leaked()
                or self._libraries.patched()
                or self._user_globals.changed(complete=True)
            )
        except BaseException as error:
            return _broken_by(error)

    @contextmanager
    def changing_settings(self) -> Iterator[None]:
        """Takes the settings that the block changes between two tasks as clean."""
        before = self._settings.read()
        yield
        self._settings.accept_since(before)

    def _may_skip_checks(self, took_s: float) -> bool:
        """Returns whether to skip the full checks: after most very short tasks, if a quick look finds no change."""
        is_due = self._tasks_of_job <= _ALWAYS_CHECKED_TASKS or self._tasks_of_job % _SHORT_IN_A_ROW == 0
        if is_due or took_s > _SHORT_S:
            return False
        return self._settings.seem_clean() and self._environment.seems_clean()

    def _files_leaked(self) -> str | None:
        """Detects a leak of file descriptors, by how far the lowest free one has risen."""
        if _free_descriptor() > self._descriptor + _SPARE_DESCRIPTORS:
            return "the number of open files"
        return None

    def _check_libraries_if_due(self) -> str | None:
        """Returns a patched global of a library, if any. After a job's first tasks, this runs on a time budget."""
        if self._tasks_of_job <= _ALWAYS_CHECKED_TASKS:
            return self._libraries.patched()
        if self._budget.has_time():
            with self._budget.spending():
                return self._libraries.patched()
        self._skipped_checks = True
        return None

    def _kill_children(self) -> str | None:
        """Kills all descendants if the set of children has changed. Returns a taint if a module may miss them."""
        children = background_work.children()
        if children == self._children:
            return None
        self.stopped_work += background_work.processes() + background_work.programs(children - self._children)
        process_tree.kill_descendants()
        # A module that started one of them, or that has a pipe to one, would try to use it again.
        if self._children or _count_pipes() > self._pipes:
            return "the child processes"
        return None

    def _threads_left(self) -> str | None:
        """Waits a moment for the threads that a task has started. Returns a taint if any remains."""
        if _thread._count() != self._threads:
            until_s = time.monotonic() + _THREADS_END_S
            while _thread._count() > self._threads:
                if time.monotonic() > until_s:
                    return "the number of threads"
                time.sleep(0.0005)
            self._threads = _thread._count()
        return None

    @contextmanager
    def _importing(self, name: str) -> Iterator[None]:
        """Lets what the import of a module does join the baseline, but not what the task has done before."""
        before = None
        with self._tainted_on_error():
            # Afterwards all modules are taken as clean, so the task's own changes must be found now.
            self._tainted = (
                self._tainted or self._libraries.patched(importing=name) or self._user_globals.changed(complete=True)
            )
            before = _BeforeImport(
                self._settings.read(), current_entries(), _thread._count(), background_work.children()
            )
        failed_module: str | None = name
        try:
            with self.configured.watching(name) as used:
                yield
            failed_module = None
        finally:
            if before is not None:
                with self._tainted_on_error():
                    self._accept_import(before, used, failed_module)
                    if failed_module is None:
                        earlier_imports.note_settings(name.partition(".")[0], used)
                    self._on_import()

    def _accept_import(self, before: _BeforeImport, variables: set[str], failed_module: str | None) -> None:
        """Adds the effects of an import to the baseline, or taints the worker if the import depended on the task.

        `variables` are the environment variables that the import has used.
        """
        user_modules = self._libraries.accept(without=failed_module)

        self.knows_directory |= "PWD" in variables or bool(user_modules)

        # A module that read the state of this task at import would leak it into the next task.
        task_inputs = variables.intersection(self._environment.set_by_task(before.variables))
        task_inputs |= variables & PER_TASK_VARIABLES
        if user_modules and "sys.path" in self._settings.differences(before.settings):
            task_inputs.add("sys.path")
        if task_inputs:
            self._tainted = self._tainted or f"a module that has read {min(task_inputs)}"
        if self._tainted:
            return  # This worker runs no further task.

        if user_modules or self._user_globals.changed(complete=True):
            self._user_globals = ObjectBaseline(self._libraries.of_users)
            self._libraries.accept(without=failed_module)  # The baseline pickles objects, which may import more.
        self._threads += _thread._count() - before.threads
        self._children |= background_work.children() - before.children
        self._environment.accept_since(before.variables)
        self._generators.find()
        self._tainted = self._settings.accept_since(before.settings)

    @contextmanager
    def _tainted_on_error(self) -> Iterator[None]:
        """Turns an error of the block into a taint, so that a failed inspection never fails a task's import."""
        try:
            yield
        except Exception as error:
            self._tainted = _broken_by(error)


def _broken_by(error: BaseException) -> str:
    """Returns the reason to give for replacing a worker whose clean-up or inspection has raised an error."""
    return f"what the worker relies on ({type(error).__name__})"


def _count_pipes() -> int:
    """Returns how many pipes and sockets this process has open."""
    return sum(target.startswith(("pipe:", "socket:")) for target in set(open_files()))


def _free_descriptor() -> int:
    """Returns the lowest file descriptor that is not in use."""
    fd = os.dup(0)
    os.close(fd)
    return fd
