"""In a worker: the copy of the caller's script that the running task sees.

A task gets its function and its arguments in separate pickles, and each has copies of the functions, classes and
globals of the script that it uses. They are merged into one `Script`, so that each exists once, as it does in the
caller. The function is loaded first, and its copies win. The merging is done by the steps of `rebuilding.py`.
"""

from __future__ import annotations

import copyreg
import linecache
import pickle
import sys
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from types import CodeType, FrameType
from typing import Any, Literal, NamedTuple

from depalma.shipping import script_classes

#: What a pickle holds. A stored value (`Client.put`) and an initializer were pickled earlier than the call, so they
#: have globals of their own: their old values must not replace those of the call.
Role = Literal["call", "stored", "initializer"]


class Script:
    """What the pickles of one task have brought of the caller's script."""

    def __init__(self) -> None:
        self.globals: dict[str, Any] = {}
        #: Functions and classes of pickles that have globals of their own, by name.
        self.other_names: dict[str, Any] = {}
        self.classes: dict[str, type] = {}  #: by the id that cloudpickle gave them in the caller
        #: The ids of classes that only a stored value has defined. The call's own definition replaces theirs.
        self.provisional: set[str] = set()
        self.reducers: dict[type, Any] = {}  #: what the script has registered with `copyreg`
        self.sources: dict[str, list[str]] = {}  #: by file name; lines that were not sent are empty
        self.pickles: dict[bytes, Role] = {}  #: those that have defined a name, for child processes
        self.lists_subclasses = False  #: one of its functions calls `__subclasses__`

    def tables(self) -> list[dict[Any, Any]]:
        """Returns the tables to which the arguments of a task may add."""
        return [self.globals, self.other_names, self.classes, self.reducers, self.pickles]


class _Mark:
    """Lives as long as the globals that hold it. A dictionary itself cannot have a weak reference."""


_MARK = "__depalma_mark__"


class LastingClass(NamedTuple):
    """A class in a worker that keeps its state, where objects of earlier tasks must stay its instances."""

    cls: type
    sent: dict[str, Any]  #: its attributes as they were last sent
    script: Script  #: the one whose globals its methods have


class Task:
    """The task that this process runs."""

    def __init__(self, job_function: Callable[[], object], keeps_state: bool) -> None:
        self.job_function = job_function
        self.keeps_state = keeps_state
        self.script: Script | None = None  #: made when it is needed
        #: Whether the script came with a function, which the worker may keep for further tasks.
        self.shares_script = False
        #: The keys of that script's tables before the arguments added to them.
        self.keys_before: list[set[Any]] | None = None


class Load:
    """The unpickling of one pickle for the task."""

    def __init__(self, task: Task, data: bytes, role: Role) -> None:
        self.task = task
        self.data = data
        self.role = role
        self.unfilled: dict[int, object] = {}  #: by `id`: definitions whose attributes this pickle is to set
        #: By `id`: its copies of globals that the script had already, each with the value that the script has.
        self.duplicates: dict[int, tuple[object, object]] = {}

    def script_to_extend(self) -> Script:
        """Returns the task's script. What is added to a shared one is removed when the task ends."""
        task = self.task
        script = current_or_new()
        if task.shares_script and task.keys_before is None:
            task.keys_before = [set(table) for table in script.tables()]
        return script


#: None for any pickle that is not loaded through this module, such as a result.
running_load: ContextVar[Load | None] = ContextVar("running_load", default=None)
#: Stands in `LastingClass.sent` for an attribute that was changed in place, so that it counts as assigned by a task.
CHANGED_HERE = object()
lasting_classes: dict[str, LastingClass] = {}
initializers_code: list[CodeType] = []  #: of all functions that the initializer's pickle has brought
initializers_classes: set[str] = set()  #: the ids of the classes that it has brought
#: Where it is not None, the attributes that are set on `__main__` go here, and outlast the task.
lasting_attributes: dict[str, Any] | None = None
_task: Task | None = None


def begin_task(job_function: Callable[[], object], *, keeps_state: bool) -> None:
    """Begins a task with an empty script. `job_function` loads the function of its job."""
    global _task
    _task = Task(job_function, keeps_state)


def end_task() -> None:
    """Removes the task's script from the process, and what its arguments have added from the script."""
    global _task
    _leave_script()
    _task = None


def let_go() -> Callable[[], bool]:
    """Ends the task, so that its script can be collected. Returns a function that tells whether the script is alive."""
    mark = _Mark()
    if _task is not None and _task.script is not None:
        _task.script.globals[_MARK] = mark
        _task.keys_before = None  # No task follows, and finalizers may need what this one has added.
    end_task()
    script_classes.forget_notes()
    reference = weakref.ref(mark)
    return lambda: reference() is not None


def globals_of_finalizer() -> dict[str, Any]:
    """After `let_go`, returns the script's globals if its code is among the callers, and otherwise none.

    Any other way to reach them would keep them alive, and weak references are cleared before finalizers run.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None and _MARK not in frame.f_globals:
        frame = frame.f_back
    return {} if frame is None else frame.f_globals


def current() -> Script | None:
    """Returns the script of the running task, if any of its pickles has needed one."""
    return None if _task is None else _task.script


def current_or_new() -> Script:
    """Returns the script of the running task, which gets an empty one if it has none."""
    if _task is None:
        return Script()
    if _task.script is None:
        _task.script = Script()
    return _task.script


def load(data: bytes, role: Role = "call") -> Any:
    """Returns the value of a pickle, whose definitions join the task's script. Errors: whatever unpickling raises."""
    if _task is None:
        return pickle.loads(data)
    outer = running_load.set(Load(_task, data, role))
    try:
        return pickle.loads(data)
    finally:
        running_load.reset(outer)
        if _task.script is not None:
            _register(_task.script)


def load_function(data: bytes) -> Any:
    """Returns the task's function, with which a new script begins. Errors: whatever unpickling raises."""
    _leave_script()
    function = load(data)
    if _task is not None and _task.script is not None:
        _task.script.provisional.clear()
        _task.shares_script = True
    return function


def resume(script: Script | None) -> bool:
    """Gives the task the script of a cached function.

    Returns False if the function must be loaded again, because another script has taken over one of its classes.
    """
    if _task is None or script is None:
        return True
    for class_id, cls in script.classes.items():
        if class_id in lasting_classes and lasting_classes[class_id].script is not script:
            return False
        script_classes.track(class_id, cls)
    _leave_script()
    _task.script = script
    _task.shares_script = True
    _register(script)
    return True


def _register(script: Script) -> None:
    """Makes `copyreg` use the script's reducers, and `linecache` its source lines."""
    copyreg.dispatch_table.update(script.reducers)
    for file, lines in script.sources.items():
        # An entry without a time of modification is never compared with the disk. IPython shows its cells this way.
        linecache.cache[file] = (0, None, lines, file)


def _leave_script() -> None:
    """Undoes `_register`, and removes what the task's arguments have added to a script that later tasks share."""
    if _task is None or _task.script is None:
        return
    script = _task.script
    for cls in script.reducers:
        copyreg.dispatch_table.pop(cls, None)
    for file in script.sources:
        linecache.cache.pop(file, None)
    if _task.keys_before is not None:
        for table, keys in zip(script.tables(), _task.keys_before, strict=True):
            for key in table.keys() - keys:
                del table[key]
    _task.script = None
    _task.shares_script = False
    _task.keys_before = None
