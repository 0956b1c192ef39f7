"""Steps that replace those of cloudpickle when a function or class that was sent by value is unpickled.

cloudpickle's copies do not always behave like the originals: each pickle gets its own globals, and a result replaces
the methods of the caller's classes. A pickle format of our own would mend that, but a program without Depalma could not
load it. So the pickle stays one of cloudpickle, and each of our steps is looked up when it is loaded.

cloudpickle rebuilds a definition in two steps: it *makes* an empty one, which other objects can refer to, and later
*fills* it. `by_value.py` wraps these in `step(...)`. A process that has this module runs the function of that name
below. Any other runs cloudpickle's own step, here called `default`.

In a task, definitions join its `script.Script`. Anywhere else, as in a result, those that the process has already stand
for their copies and are left unchanged.

Stored jobs and results depend on the name of this module, on `choose`, and on the names and parameters in `_STEPS`.
"""

from __future__ import annotations

import enum
import os
import pickle
import sys
import typing
import warnings
import weakref
from collections.abc import Callable, Iterable, MutableMapping
from functools import partial
from types import FunctionType
from typing import Any

from depalma.shipping import class_building, loaded_functions, merging_keys, script, script_classes
from depalma.shipping.script import LastingClass, Load, running_load

Default = Callable[..., Any]
#: The name of a file, the number of the first line, and the text from there on.
Source = tuple[str, int, str]


class Applied:
    """Is unpickled as `function(*arguments)`."""

    def __init__(self, function: Callable[..., Any], *arguments: object) -> None:
        self._reduced = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced

    def __call__(self, *arguments: object) -> Any:
        """Evaluates the application, and calls its result.

        This exists because pickle insists that the function of a reduction is callable.
        """
        return pickle.loads(pickle.dumps(self))(*arguments)


def if_loaded(function: Callable[[Any, Any], Any]) -> Applied:
    """Returns an object that is unpickled as `function`, in a process that has imported the function's module.

    Any other process gets `typing.cast`. Called as `function(details, default)`, that returns the default.
    """
    modules = Applied(getattr, Applied(__import__, "sys"), "modules")
    module = Applied(dict.get, modules, function.__module__)
    return Applied(getattr, module, function.__name__, typing.cast)


def step(name: str, default: Default, *details: object) -> Applied:
    """Returns what is unpickled as the step of this name, with `default` and `details` as its first arguments."""
    return Applied(_CHOOSE, (name, *details), default)


def choose(request: tuple[Any, ...], default: Default) -> Default:
    """Returns the step that a pickle asks for; the default for one that it does not know."""
    name, *details = request
    return partial(_STEPS[name], default, *details) if name in _STEPS else default


_CHOOSE = if_loaded(choose)
_unfilled_outside_tasks = weakref.WeakValueDictionary[int, object]()


def _unfilled() -> MutableMapping[int, object]:
    """Returns the definitions that were made and not filled yet, by `id`. No others may be changed."""
    load = running_load.get()
    return _unfilled_outside_tasks if load is None else load.unfilled


# ---------------------------------------------------------------- pickles within a call


def _job_function(default: Default) -> object:
    """Loads the function of the task's job, so that the definitions in a call's arguments can join those of the
    function.
    """
    load = running_load.get()
    return default() if load is None else load.task.job_function()


def _shared_function(default: Default, data: bytes) -> object:
    """Returns a function that a call carries as a pickle, from the worker's cache for this job."""
    if running_load.get() is None:
        return default(data)
    return loaded_functions.function_of(data, os.environ.get("DEPALMA_JOB_ID"))


def _stored_value(default: Default, data: bytes) -> object:
    """Unpickles a value of `Client.put`, or the result of another task.

    Its globals do not replace those of the call.
    """
    return default(data) if running_load.get() is None else script.load(data, "stored")


def _check_sizes(default: Default, value_and_sizes: tuple[object, merging_keys.Sizes]) -> object:
    """Returns an unpickled value, after checking that none of its sets has lost members because futures had equal
    values.
    """
    value, sizes = value_and_sizes
    merging_keys.check_sizes(sizes)
    return value


# ---------------------------------------------------------------- functions, and other objects that have a name


def _globals(default: Default, attributes: dict[str, Any]) -> object:
    """Returns the globals for the functions of the script. `attributes` are `__name__` and its like."""
    load = running_load.get()
    if load is None or load.role != "call":
        return attributes
    shared = load.script_to_extend().globals
    for name, value in attributes.items():
        shared.setdefault(name, value)
    return shared


def _make_named(default: Default, name: str, *arguments: object) -> object:
    """Makes an object that plain pickle would refer to as `__main__.name`.

    If the script has an equal definition of that name already, that one is returned, so that it exists only once.
    """
    made = default(*arguments)
    load = running_load.get()
    if load is None or load.role == "call":
        names = vars(sys.modules["__main__"]) if load is None else load.script_to_extend().globals
        known = names.get(name)
        if type(known) is type(made) and getattr(known, "__code__", None) == getattr(made, "__code__", None):
            return known
    if load is not None:
        _define(load, name, made)
    if type(made).__weakrefoffset__:  # the others are made whole
        _unfilled()[id(made)] = made
    return made


def _define(load: Load, name: str, value: object) -> None:
    """Adds a name to the task's script unless it exists, and notes the pickle, which child processes need to load
    too."""
    current = load.script_to_extend()
    names = current.globals if load.role == "call" else current.other_names
    if name not in names:
        names[name] = value
        current.pickles[load.data] = load.role


def _fill_named(default: Default, target: object, state: object) -> None:
    """Fills an object that `_make_named` has just made. One that existed before is left unchanged."""
    if _unfilled().pop(id(target), None) is not None:
        default(target, state)


def _set_attributes(default: Default, target: object, attributes: dict[str, Any]) -> None:
    """Sets the attributes of an object that is being unpickled, bypassing its class's own `__setattr__`."""
    for name, value in attributes.items():
        object.__setattr__(target, name, value)


def _fill_function(default: Default, source: Source | None, function: FunctionType, state: tuple[Any, Any]) -> None:
    """Fills a function as cloudpickle does.

    In a task, it also registers the source lines, and keeps the globals that the script has already.
    """
    load = running_load.get()
    if load is not None:
        if source is not None:
            _add_source(load, function, *source)
        if load.role == "initializer":
            script.initializers_code.append(function.__code__)
        _, fields = state
        _drop_duplicates(load, function.__globals__, fields)
    default(function, state)


def _fill_lister(default: Default, function: FunctionType, state: object) -> None:
    """Fills a function that lists subclasses, and tells the worker of it (agent/workers/old_subclasses.py)."""
    if (load := running_load.get()) is not None:
        load.script_to_extend().lists_subclasses = True
    default(function, state)


def _drop_duplicates(load: Load, present: dict[str, Any], fields: dict[str, Any]) -> None:
    """Changes the fields of a function so that it uses the globals that are present, and not its copies of them."""
    sent = fields["__globals__"]
    for name in [name for name in sent if name in present]:
        duplicate = sent.pop(name)
        if duplicate is not present[name] and _has_identity(duplicate):
            load.duplicates[id(duplicate)] = duplicate, present[name]
    # In `def get(default=MISSING): if default is MISSING: ...` the two must stay the same object.
    if load.duplicates and fields["__defaults__"]:
        fields["__defaults__"] = tuple(_original(load, value) for value in fields["__defaults__"])
    if load.duplicates and fields["__kwdefaults__"]:
        fields["__kwdefaults__"] = {name: _original(load, value) for name, value in fields["__kwdefaults__"].items()}


def _has_identity(value: object) -> bool:
    """Returns whether two references to the value are meant as one object. Equal numbers share one by chance."""
    kind = type(value)
    return kind in (object, list, dict, set) or (kind.__module__ == "__main__" and not issubclass(kind, enum.Enum))


def _original(load: Load, value: object) -> object:
    """Returns the script's own object if `value` is this pickle's duplicate of it, and otherwise `value`."""
    _, original = load.duplicates.get(id(value), (None, value))
    return original


def _add_source(load: Load, function: FunctionType, file: str, first_line: int, text: str) -> None:
    """Adds a function's source lines to the task's script, so that tracebacks can show them although the host lacks the
    file.
    """
    if function.__globals__.get("__name__") != "__main__" and os.path.exists(file):
        return  # the host may import this module, and then needs all of its lines
    lines = load.script_to_extend().sources.setdefault(file, [])
    sent = [f"{line}\n" for line in text.removesuffix("\n").split("\n")]
    start = first_line - 1
    lines.extend(["\n"] * (start - len(lines)))
    lines[start : start + len(sent)] = sent


# ---------------------------------------------------------------- classes


def _make_class(default: Default, class_id: str, is_named: bool, outline: tuple[Any, ...], *_: object) -> type:
    """Returns the class with cloudpickle's id `class_id`: the one that the process or task has already, or else a new
    empty one.
    """
    load = running_load.get()
    if load is None:
        cls = script_classes.tracked(class_id)
        if cls is None:
            cls = class_building.make(class_building.Outline(*outline))
            _unfilled()[id(cls)] = cls
            script_classes.track(class_id, cls)
        return cls
    cls = _class_of_task(load, class_id, class_building.Outline(*outline))
    if load.role == "initializer":
        script.initializers_classes.add(class_id)
    if is_named:
        _define(load, cls.__qualname__, cls)
    return cls


def _class_of_task(load: Load, class_id: str, outline: class_building.Outline) -> type:
    """Returns the task's one copy of a class, creating it if necessary, and decides whether this pickle may fill it.

    A worker that keeps its state reuses the class of earlier tasks.
    """
    current = load.script_to_extend()
    if class_id in current.classes:
        cls = current.classes[class_id]
        # While an initializer runs, the methods that it calls have to see the globals that it sets.
        if load.role == "initializer" or (load.role == "call" and class_id in current.provisional):
            current.provisional.discard(class_id)
            load.unfilled[id(cls)] = cls
        return cls
    kept = script.lasting_classes.get(class_id)
    cls = class_building.make(outline) if kept is None else kept.cls
    current.classes[class_id] = load.unfilled[id(cls)] = cls
    script_classes.track(class_id, cls)
    if load.role == "stored":
        current.provisional.add(class_id)
    return cls


def _check_order(default: Default, subclasses: list[type], cls: type) -> None:
    """Warns if a task has a class's subclasses in another order than its caller, since an earlier pickle made some."""
    sent = list(map(id, subclasses))
    known = set(sent)
    present: list[type] = type.__subclasses__(cls)
    if running_load.get() is not None and [id(one) for one in present if id(one) in known] != sent:
        text = (
            f"{cls.__qualname__}.__subclasses__() has another order here than in your program; sort it, or keep a list"
        )
        warnings.warn(text, RuntimeWarning, stacklevel=1)


def _add_members(default: Default, members: list[tuple[Any, ...]], cls: Any) -> None:
    """Gives an enum that was just made its members, before any attribute that refers to them is unpickled."""
    if id(cls) in _unfilled() and not cls.__members__:
        class_building.add_members(cls, [class_building.Member(*member) for member in members])


def _begin_members(default: Default, beginnings: list[tuple[Any, ...]], order: dict[str, Any], cls: Any) -> None:
    """Runs `_add_members`, which is the default, and then makes the new members usable.

    `order` has the method by which a flag lists its members. It needs their attributes, so the default must not set it.
    """
    if id(cls) in _unfilled() and not cls.__members__:
        default(cls)
        class_building.begin_members(cls, [class_building.Beginning(*beginning) for beginning in beginnings])
        class_building.set_attributes(cls, order)


def _set_early(default: Default, attributes: dict[str, Any], cls: type) -> None:
    """Sets attributes before the class is filled, because instances within its other attributes need them."""
    if id(cls) in _unfilled():
        missing = {name: value for name, value in attributes.items() if name not in vars(cls)}
        class_building.set_attributes(cls, missing)


def _fill_class(
    default: Default, class_id: str, _done: Iterable[object], fields: tuple[Any, ...], cls: type, _state: object
) -> None:
    """Sets the attributes of a class that this pickle is to fill.

    Other classes, such as the caller's own, are left unchanged.
    """
    if id(cls) not in _unfilled():
        return
    body = class_building.Body(*fields)
    load = running_load.get()
    if load is None:
        class_building.fill(cls, body)
    else:
        body.attributes.update({name: _original(load, value) for name, value in body.attributes.items()})
        _fill_class_of_task(load, class_id, cls, body)
    _unfilled().pop(id(cls), None)


def _fill_class_of_task(load: Load, class_id: str, cls: type, body: class_building.Body) -> None:
    """Fills a class of the task's script.

    In a worker that keeps its state, attributes that earlier tasks have assigned keep their values.
    """
    current = load.script_to_extend()
    assigned_by_tasks = {}
    if class_id in script.lasting_classes:
        sent = script.lasting_classes[class_id].sent
        assigned_by_tasks = {name: value for name, value in vars(cls).items() if sent.get(name, value) is not value}
    # The members of an enum are never replaced but filled anew, which would undo what the initializer has done to them.
    changed_members = assigned_by_tasks.keys() & body.member_attributes.keys()
    for name in changed_members:
        del body.member_attributes[name]
    class_building.fill(cls, body)
    if body.reducer is not None:
        current.reducers[cls] = body.reducer
    if load.task.keeps_state:
        sent = {**vars(cls), **dict.fromkeys(changed_members, script.CHANGED_HERE)}
        script.lasting_classes[class_id] = LastingClass(cls, sent, current)
        class_building.set_attributes(cls, assigned_by_tasks)


_STEPS: dict[str, Callable[..., Any]] = {
    "job_function": _job_function,
    "shared_function": _shared_function,
    "check_sizes": _check_sizes,
    "stored_value": _stored_value,
    "globals": _globals,
    "make_named": _make_named,
    "fill_named": _fill_named,
    "set_attributes": _set_attributes,
    "fill_function": _fill_function,
    "fill_lister": _fill_lister,
    "make_class": _make_class,
    "check_order": _check_order,
    "add_members": _add_members,
    "begin_members": _begin_members,
    "set_early": _set_early,
    "fill_class": _fill_class,
}
