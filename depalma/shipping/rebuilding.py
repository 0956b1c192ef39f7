"""Steps that replace those of cloudpickle when a function or class that was sent by value is unpickled.

cloudpickle's copies do not always behave like the originals: each pickle gets its own globals, and a result replaces
the methods of the caller's classes. A pickle format of our own would mend that, but a program without Depalma could not
load it. So the pickle stays one of cloudpickle, and each of our steps is looked up when it is loaded.

cloudpickle rebuilds a definition in two steps: it *makes* an empty one, which other objects can refer to, and later
*fills* it. `by_value.py` wraps these in `step(...)`. A process that has this module runs the function of that name
below. Any other runs cloudpickle's own step, here called `default`.

In a task, definitions join the worker's script by the rule of `script.py`. Anywhere else, as in a result, those that
the process has already stand for their copies and are left unchanged.

Stored jobs and results depend on the name of this module, on `choose`, and on the names and parameters in `_STEPS`.
"""

from __future__ import annotations

import copyreg
import marshal
import os
import pickle
import sys
import typing
import warnings
import weakref
from collections.abc import Callable, Iterable
from functools import partial
from types import FunctionType
from typing import Any

from depalma.shipping import class_building, loaded_functions, merging_keys, script, script_classes
from depalma.shipping.script import SCRIPT, Load, Slot, running_load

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


class AnnotationText(str):
    """Stands for an annotation whose value was not sent. A task that reads it evaluates it, if it can."""

    def __reduce__(self) -> tuple[Any, ...]:
        return step("annotation_text", str), (str(self),)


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
_HAS_ANNOTATE = sys.version_info >= (3, 14)
#: The definitions that were made and are not filled yet, by `id`.
_unfilled = weakref.WeakValueDictionary[int, object]()
#: In a worker, by the id of a class: the names of the attributes with which the caller has last sent it.
_sent_attributes: dict[str, set[str]] = {}
#: cloudpickle gives these to the globals of each function.
_MODULE_ATTRIBUTES = ("__name__", "__package__", "__path__", "__file__")


def member_slot(class_id: str, name: str) -> Slot:
    """Returns the slot of all attributes of an enum's member."""
    return class_id, f"{name}.__dict__"


# ---------------------------------------------------------------- pickles within a call


def _versions(default: Default, table: bytes) -> None:
    """Notes the versions of the globals and class attributes that follow."""
    if (load := running_load.get()) is not None:
        load.add_versions(script.Versions(*marshal.loads(table)))


def _job_function(default: Default) -> object:
    """Loads the function of the task's job, so that the definitions in a call's arguments can join those of the
    function.
    """
    return default() if running_load.get() is None else script.job_function()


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


def _namespace(default: Default, owner: str, attributes: dict[str, Any]) -> object:
    """Returns the globals for the functions of an owner. `attributes` are `__name__` and its like."""
    load = running_load.get()
    if load is None or not load.joins_script:
        return attributes
    namespace = script.namespace_of(owner)
    namespace.update(attributes)
    return namespace


def _globals(default: Default, values: dict[str, Any]) -> object:
    """Brings globals of the script that no function names, and returns the script's globals."""
    attributes = {name: values.pop(name) for name in _MODULE_ATTRIBUTES if name in values}
    namespace: Any = _namespace(default, SCRIPT, attributes)
    if (load := running_load.get()) is not None:
        _bring_globals(load, namespace, values)
    return namespace


def _bring_globals(load: Load, namespace: dict[str, Any], values: dict[str, Any]) -> None:
    """Assigns those of a pickle's globals that the worker lacks, or that the caller has changed."""
    owner = script.owner_of(namespace)
    for name, value in values.items():
        if owner is None or load.takes((owner, name), is_held=name in namespace):
            namespace[name] = value
        elif name in namespace:
            load.leave_unused((owner, name), namespace[name], value, partial(namespace.__setitem__, name))


def _make_named(default: Default, name: str, *arguments: object) -> object:
    """Makes an object that plain pickle would refer to as `__main__.name`.

    If the script has an equal definition of that name already, that one is returned, so that it exists only once.
    """
    made = default(*arguments)
    load = running_load.get()
    if load is None or (not _define(load, name, made) and load.joins_script):
        known = (vars(sys.modules["__main__"]) if load is None else script.main).get(name)
        if type(known) is type(made) and getattr(known, "__code__", None) == getattr(made, "__code__", None):
            return known
    if type(made).__weakrefoffset__:  # the others are made whole
        _unfilled[id(made)] = made
    return made


def _define(load: Load, name: str, value: object) -> bool:
    """Offers a function or class to the worker's script under its name. Returns whether it was assigned."""
    load.has_definitions = True
    if not load.joins_script:
        script.foreign_names[name] = value
    elif load.takes((SCRIPT, name), is_held=name in script.main):
        script.main[name] = value
        return True
    return False


def _fill_named(default: Default, target: object, state: Any) -> None:
    """Fills an object that `_make_named` has just made. A function that existed before only brings its globals."""
    if _unfilled.pop(id(target), None) is not None:
        default(target, state)
    elif isinstance(target, FunctionType) and (load := running_load.get()) is not None:
        _bring_globals(load, target.__globals__, state[1]["__globals__"])


def _set_attributes(default: Default, target: object, attributes: dict[str, Any]) -> None:
    """Sets the attributes of an object that is being unpickled, bypassing its class's own `__setattr__`."""
    for name, value in attributes.items():
        object.__setattr__(target, name, value)


def _fill_function(default: Default, source: Source | None, function: FunctionType, state: tuple[Any, Any]) -> None:
    """Fills a function as cloudpickle does. In a task, it assigns only the globals that are due."""
    load = running_load.get()
    if load is not None:
        if source is not None:
            _add_source(function, *source)
        _, fields = state
        _bring_globals(load, function.__globals__, fields["__globals__"])
        fields["__globals__"] = {}
        if fields["__defaults__"] or fields["__kwdefaults__"]:
            load.last_steps.append(partial(_use_originals_as_defaults, load, function))
    default(function, state)
    if load is not None and _HAS_ANNOTATE and function.__annotations__:
        function.__annotate__ = _annotate_of(function.__annotations__, function.__globals__)


def _annotation_text(default: Default, text: str) -> str:
    return text if running_load.get() is None or not _HAS_ANNOTATE else AnnotationText(text)


def _make_annotate(default: Default, annotations: dict[str, Any]) -> object:
    return _annotate_of(annotations, script.main)


def _annotate_of(annotations: dict[str, Any], namespace: dict[str, Any]) -> Callable[[int], dict[str, Any]]:
    """Returns an `__annotate__`, which is all that `functools.wraps`, `singledispatch` and `TypedDict` look at."""

    def value_of(annotation: object) -> object:
        try:
            return eval(annotation, namespace) if type(annotation) is AnnotationText else annotation
        except Exception:  # It names what does not exist, or was not sent.
            return str(annotation)

    def __annotate__(form: int, /) -> dict[str, Any]:
        import annotationlib

        if form == annotationlib.Format.VALUE_WITH_FAKE_GLOBALS:
            raise NotImplementedError
        if form == annotationlib.Format.STRING:
            return annotationlib.annotations_to_string(annotations)
        return {name: value_of(one) for name, one in annotations.items()}

    vars(__annotate__)["as_sent"] = annotations  # A result passes these on, and resolves no lazy import.
    return __annotate__


def _use_originals_as_defaults(load: Load, function: FunctionType) -> None:
    """In `def get(default=MISSING): if default is MISSING: ...` the two must stay the same object."""
    if function.__defaults__:
        function.__defaults__ = tuple(map(load.original, function.__defaults__))
    if function.__kwdefaults__:
        function.__kwdefaults__ = {name: load.original(value) for name, value in function.__kwdefaults__.items()}


def _add_source(function: FunctionType, file: str, first_line: int, text: str) -> None:
    """Gives `linecache` a function's source lines, so that tracebacks show them although the host lacks the file."""
    from depalma.shipping import source_lines  # Only workers that need it pay for it.

    module = function.__globals__.get("__name__")
    is_of_file = module != "__main__" and (
        os.path.exists(file) or getattr(sys.modules.get(str(module)), "__file__", "") == file
    )
    if is_of_file and not source_lines.replayed_task:
        return  # The host has imported this module or may do so, and then needs all of its lines.
    if (name := source_lines.register(file, first_line, text)) != file:
        function.__code__ = source_lines.with_file_name(function.__code__, name)


# ---------------------------------------------------------------- classes


def _make_class(default: Default, class_id: str, is_named: bool, outline: tuple[Any, ...], *_: object) -> type:
    """Returns the class with cloudpickle's id `class_id`: the one that the process has already, or a new empty one."""
    cls = script_classes.tracked(class_id)
    if cls is None:
        cls = class_building.make(class_building.Outline(*outline))
        _unfilled[id(cls)] = cls
        script_classes.track(class_id, cls)
    if (load := running_load.get()) is not None:
        script_classes.latest[cls.__module__, cls.__qualname__] = cls
        if is_named:
            _define(load, cls.__qualname__, cls)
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
    if id(cls) in _unfilled and not cls.__members__:
        class_building.add_members(cls, [class_building.Member(*member) for member in members])


def _begin_members(default: Default, beginnings: list[tuple[Any, ...]], order: dict[str, Any], cls: Any) -> None:
    """Runs `_add_members`, which is the default, and then makes the new members usable.

    `order` has the method by which a flag lists its members. It needs their attributes, so the default must not set it.
    """
    if id(cls) in _unfilled and not cls.__members__:
        default(cls)
        class_building.begin_members(cls, [class_building.Beginning(*beginning) for beginning in beginnings])
        class_building.set_attributes(cls, order)


def _set_early(default: Default, attributes: dict[str, Any], cls: type) -> None:
    """Sets attributes before the class is filled, because instances within its other attributes need them."""
    if id(cls) in _unfilled:
        missing = {name: value for name, value in attributes.items() if name not in vars(cls)}
        class_building.set_attributes(cls, missing)


def _fill_class(
    default: Default, class_id: str, _done: Iterable[object], fields: tuple[Any, ...], cls: type, _state: object
) -> None:
    """Sets the attributes of a new class, and in a worker those of a known class that the caller has changed.

    A result leaves the caller's own classes unchanged.
    """
    body = class_building.Body(*fields)
    is_new = id(cls) in _unfilled
    if (load := running_load.get()) is not None:
        _fill_class_of_worker(load, class_id, cls, body, is_new=is_new)
    elif is_new:
        class_building.fill(cls, body)
    _unfilled.pop(id(cls), None)


def _fill_class_of_worker(load: Load, class_id: str, cls: type, body: class_building.Body, *, is_new: bool) -> None:
    """Applies the rule for globals to the attributes of a class."""

    def assign(name: str, value: object) -> None:
        class_building.set_attributes(cls, {name: value}, in_place=True)

    def use_originals() -> None:
        for name, value in attributes.items():
            if (original := load.original(value)) is not value:
                assign(name, original)

    held, attributes = vars(cls), {}
    for name, value in body.attributes.items():
        if load.takes((class_id, name), is_held=name in held and not is_new) or is_new:
            attributes[name] = value
        elif name in held:
            load.leave_unused((class_id, name), held[name], value, partial(assign, name))
    members = body.member_attributes.items()
    changed = {name: value for name, value in members if load.takes(member_slot(class_id, name), is_held=not is_new)}
    class_building.fill(cls, body._replace(attributes=attributes, member_attributes=changed), in_place=not is_new)
    if _HAS_ANNOTATE and "__annotations__" in attributes:
        assign("__annotate__", _annotate_of(attributes["__annotations__"], script.main))
    load.last_steps.append(use_originals)
    if body.reducer is not None:
        copyreg.dispatch_table[cls] = body.reducer
    if load.role != "stored":
        for deleted in (_sent_attributes.get(class_id, set()) - body.attributes.keys()) & held.keys():
            type.__delattr__(cls, deleted)
        _sent_attributes[class_id] = set(body.attributes)


_STEPS: dict[str, Callable[..., Any]] = {
    "versions": _versions,
    "job_function": _job_function,
    "shared_function": _shared_function,
    "check_sizes": _check_sizes,
    "stored_value": _stored_value,
    "namespace": _namespace,
    "globals": _globals,
    "make_named": _make_named,
    "fill_named": _fill_named,
    "set_attributes": _set_attributes,
    "fill_function": _fill_function,
    "annotation_text": _annotation_text,
    "make_annotate": _make_annotate,
    "make_class": _make_class,
    "check_order": _check_order,
    "add_members": _add_members,
    "begin_members": _begin_members,
    "set_early": _set_early,
    "fill_class": _fill_class,
}
