"""The pickler for what the other side cannot import: the functions and classes of a script, and lambdas.

cloudpickle decides what goes by value, and takes it apart. This pickler amends its reductions where the copy would not
behave like the original (see DESIGN.md).
"""

from __future__ import annotations

import builtins
import copyreg
import enum
import gc
import operator
import sys
from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from itertools import takewhile
from types import BuiltinFunctionType, CellType, CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, ForwardRef, NamedTuple

import cloudpickle

from depalma.shipping import (
    annotation_parts,
    annotation_values,
    class_parts,
    code_scan,
    import_scan,
    lazy_imports,
    repeatable,
    script,
    standard_objects,
)
from depalma.shipping.rebuilding import AnnotationText, Applied, step
from depalma.shipping.script import SCRIPT, Slot
from depalma.shipping.standard_objects import Reduction

#: Each `object()` is looked for in all modules, which takes milliseconds. More than so many are data.
_MOST_BARE_SENTINELS = 200
#: Every pickle with steps names several of cloudpickle's functions, and asking it about each would take as long as
#: pickling a small function.
_CLOUDPICKLE = cloudpickle.Pickler.__module__
#: The same holds for these, by their `id`.
_BUILT_IN = frozenset(id(one) for one in vars(builtins).values() if type(one) is type and one.__module__ == "builtins")
#: Stands in `Pickler.slots` for a global that some code names, and that does not exist.
MISSING = object()


class Extras(NamedTuple):
    """What is sent only if some function asks for it, because it may be large, or need packages that hosts lack."""

    subclasses: bool = False
    annotation_globals: bool = False


class _EmptyClass(NamedTuple):
    """Is unpickled as a class that is created now, and filled later in the same pickle."""

    cls: type


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles one value, and notes what the other side needs to load it."""

    def __init__(self, file: Any, protocol: int, buffer_callback: Any = None) -> None:
        super().__init__(file, protocol, buffer_callback)
        self.modules: set[str] = set()
        self.has_bytecode = False
        self.has_classes = False
        self.slots: dict[Slot, object] = {}  #: the globals and class attributes that the pickle has
        self.extras = Extras()  #: those that are sent
        self.wanted_extras = Extras()
        self.names_places = True  #: files and addresses; a fingerprint leaves them out
        #: May give the reduction of any object that is no function, class or module.
        self.reduce_first: Callable[[object], Reduction | None] = lambda _: None
        self._script = vars(sys.modules["__main__"])
        self._globals: dict[str, Applied] = {}  #: by their owner
        self._cells: dict[int, CellType] = {}  #: by the `id` of the cell that they stand for
        self._empty_classes: dict[int, _EmptyClass] = {}  #: by the `id` of the class; each is pickled only once
        self._begun_classes: set[int] = set()  #: the `id` of those whose creation has been reduced
        self._bare_objects = 0
        self._ordinary_types: set[type] = {CellType}  #: spares the checks for each of a million instances
        self._per_process: set[int] = set()  #: the `id` of locks and their like that may be made anew
        self._annotations = annotation_parts.Annotations()
        self._attributes: dict[int, dict[str, Any]] = {}  #: by the `id` of their class

    def try_to_dump(self, value: object) -> bool:
        """Pickles a value, and returns whether that has worked."""
        try:
            self.dump(value)
        except Exception:
            return False
        return True

    def try_annotations(self, reduce_first: Callable[[object], Reduction | None] = lambda _: None) -> None:
        """Has each annotation pickled for a trial, and sent as its text if that fails. Call it before `dump`."""
        self._annotations.can_have = partial(_can_be_pickled, reduce_first)

    def reducer_override(self, value: Any) -> Any:
        """Returns the reduction of a value, or NotImplemented for the usual one."""
        kind = type(value)
        if kind in self._ordinary_types or id(value) in _BUILT_IN:
            return NotImplemented
        if kind is Applied:
            return value.__reduce__()
        if kind is _EmptyClass:
            return self._reduce_empty_class(value.cls, super().reducer_override(value.cls))
        if kind is CodeType:
            return _reduce_code(value, id(value))
        if kind is FunctionType and value.__name__ == "__annotate__":  # It refers to all that annotations name.
            return self._annotations.reduce_annotate(value)
        if kind is FunctionType and value.__module__ == _CLOUDPICKLE:
            return NotImplemented
        if kind is FunctionType or issubclass(kind, type):
            if kind is not FunctionType:
                repeatable.give_id(value)
            reduced = super().reducer_override(value)
            if reduced is not NotImplemented:
                return self._amend(value, reduced)
        elif issubclass(kind, ModuleType):
            self.modules.add(value.__name__)
            if value is sys.modules["__main__"]:  # in a task it is of a class that cloudpickle does not know
                return __import__, ("__main__",)
        elif kind is not BuiltinFunctionType:
            reduced = self.reduce_first(value) or self._reduce_object(value)
            if reduced:
                return reduced
        # For an object that is not callable, the module is noted when its class is pickled.
        module = getattr(value, "__module__", None) if callable(value) else None
        if type(module) is str:
            self.modules.add(module)
        return NotImplemented

    def _amend(self, value: Any, reduced: Reduction) -> Reduction:
        """Amends cloudpickle's reduction of a function or class that goes by value with `rebuilding.py`'s steps.

        Those steps make the copy behave like the original when it is unpickled.
        """
        if type(value) is FunctionType:
            return self._reduce_function(value, reduced)
        is_built_in_type = len(reduced) == 2  # such as `NoneType`, which has no attributes to send
        if is_built_in_type:
            return reduced
        return standard_objects.reduce_type_of_ctypes(value) or self._reduce_class(value, reduced)

    def _is_named(self, value: object, name: str) -> bool:
        """Returns whether the value is the script's global of this name, and if so notes that the pickle has it."""
        if self._script.get(name) is not value:
            return False
        self.slots[SCRIPT, name] = value
        return True

    def _dynamic_function_reduce(self, function: FunctionType) -> Any:
        """Takes a function apart as cloudpickle does, which would evaluate its annotations."""
        if getattr(function, "__annotate__", None) is None:
            return super()._dynamic_function_reduce(function)
        bare = FunctionType(function.__code__, function.__globals__, None, function.__defaults__, function.__closure__)
        for name in ("__name__", "__qualname__", "__module__", "__doc__", "__kwdefaults__", "__dict__"):
            setattr(bare, name, getattr(function, name))
        return super()._dynamic_function_reduce(bare)

    def _reduce_function(self, function: FunctionType, reduced: Reduction) -> Reduction:
        """Amends cloudpickle's reduction of a function with shared closure cells, the globals that it misses, and the
        source lines for tracebacks.

        It also notes the modules that the function imports.
        """
        make, (code, namespace, name, defaults, closure), state, _, _, fill = reduced
        self.has_bytecode = True
        self.modules |= import_scan.in_code(code, function.__globals__.get("__package__") or "")
        _, fields = state
        facts = code_scan.facts_of(code)
        fields["__annotations__"] = self._annotations.of_function(function)
        self._amend_globals(function, facts, fields)
        for module in lazy_imports.submodules(fields["__globals__"].values(), facts.names):
            self.modules.add(module)
            fields["_cloudpickle_submodules"].append(lazy_imports.declaration(module))
        if "__file__" in fields["__globals__"] and repeatable.future_keys.get() is not None:
            raise repeatable.NamesItsFile(function)
        if type_parameters := getattr(function, "__type_params__", ()):
            fields["__type_params__"] = type_parameters
        self._allow_per_process(fields["__globals__"].values())
        if closure and "<" not in function.__qualname__:  # the variables of its decorator
            self._allow_per_process(gc.get_referents(*fields["__closure__"]))
        if closure:
            # cloudpickle gives each function new cells, so that two would no longer share a `nonlocal` variable.
            pairs = zip(function.__closure__ or (), closure, strict=True)
            closure = tuple(self._cells.setdefault(id(cell), empty) for cell, empty in pairs)
        if (owner := owner_of(function.__globals__)) is not None:
            namespace = self._shared_globals(owner, namespace)
            named = dict.fromkeys(facts.named_globals, MISSING) | fields["__globals__"]
            self.slots |= {(owner, name): value for name, value in named.items()}
        source = code_scan.source_of(code, code.co_filename)
        fill = step("fill_function", fill, source if self.names_places or source is None else source[1:])
        if self._is_named(function, function.__qualname__):
            make, fill = step("make_named", make, function.__qualname__), step("fill_named", fill)
        return make, (code, namespace, name, defaults, closure), state, None, None, fill

    def _shared_globals(self, owner: str, attributes: dict[str, Any]) -> Applied:
        """Returns the one object that stands for an owner's globals in this pickle, which its functions share."""
        if owner not in self._globals:
            name = owner if self.names_places else owner.partition(" at ")[0]
            self._globals[owner] = Applied(step("namespace", dict, name), attributes)
        return self._globals[owner]

    def _amend_globals(self, function: FunctionType, facts: code_scan.CodeFacts, fields: dict[str, Any]) -> None:
        """Adds the globals that cloudpickle has not found, and drops those of inner annotations that cannot be sent."""
        if facts.lists_subclasses:
            self.wanted_extras = self.wanted_extras._replace(subclasses=True)
        if facts.reads_annotations and function.__globals__ is self._script:
            self.wanted_extras = self.wanted_extras._replace(annotation_globals=True)
        values, found = function.__globals__, fields["__globals__"]
        for name in filter(values.__contains__, facts.annotation_globals):
            found[name] = values[name]
            if not self._annotations.allows(values[name]):
                del found[name]
        found |= self._globals_in_texts(fields["__annotations__"], values)
        hidden = *facts.hidden_globals, *_globals_among_defaults(function)
        found |= {name: values[name] for name in hidden if name in values}

    def _globals_in_texts(self, annotations: dict[str, Any], values: dict[str, Any]) -> dict[str, Any]:
        """Returns the globals with which a task can evaluate the annotations that are texts.

        For texts that the user has written, they are sent only if some function asks.
        """
        texts = [one for one in annotations.values() if self.extras.annotation_globals or type(one) is AnnotationText]
        names = (name for name in annotation_values.names_in(texts) if name in values)
        return {name: values[name] for name in names if self._annotations.allows(values[name])}

    def _reduce_class(self, cls: type, reduced: Reduction) -> Reduction:
        """Returns the reduction of a class that goes by value, together with its subclasses and the globals in its
        annotations if some function asks for them.
        """
        self.has_classes = True
        self._allow_per_process(vars(cls).values())
        companions: list[object] = []
        if self.extras.subclasses and (subclasses := _subclasses_beside(cls)):
            companions.append(Applied(step("check_order", id, subclasses), cls))
        empty = self._reduce_empty_class(cls, reduced)
        attributes = self._attributes[id(cls)]
        annotations = attributes.get("__annotations__", {}) if cls.__module__ == "__main__" else {}
        if used := self._globals_in_texts(annotations, self._script):
            companions.append(Applied(step("globals", dict), used))
            self.slots |= {(SCRIPT, name): value for name, value in used.items()}
        return class_parts.reduce_class(cls, reduced, attributes, empty, companions, self.slots)

    def _reduce_empty_class(self, cls: type, reduced: Reduction) -> Reduction:
        """Returns the reduction that creates a class.

        `__subclasses__()` lists classes in the order of their creation. So if subclasses are sent, its elder siblings
        are created first, whichever of them the pickle meets first.
        """
        self._begun_classes.add(id(cls))
        bases = cls.__bases__ if self.extras.subclasses else ()
        elders = [elder for base in bases for elder in self._elder_siblings(cls, base)]
        after = [self._empty_classes.setdefault(id(elder), _EmptyClass(elder)) for elder in elders]
        attributes = self._attributes[id(cls)] = class_parts.attributes_of(cls) | self._annotations.of_class(cls)
        is_named = self._is_named(cls, cls.__qualname__)
        return class_parts.reduce_empty_class(cls, reduced, attributes, is_named=is_named, after=after)

    def _elder_siblings(self, cls: type, base: type) -> list[type]:
        """Returns the subclasses of a base that have to be created just before `cls`, the eldest first.

        The next elder one would do, since it brings its own. Naming those that are not begun spares a deep recursion.
        """
        if base.__module__ != cls.__module__ or not self._goes_by_value(base):
            return []  # The subclasses of such a base are not sent.
        elders = list(takewhile(lambda sibling: sibling is not cls, _subclasses_beside(base)))
        needed = (elder for elder in elders if id(elder) not in self._begun_classes or elder is elders[-1])
        return list(filter(self._goes_by_value, needed))

    def _goes_by_value(self, cls: type) -> bool:
        """Returns whether `_reduce_class` takes a class apart."""
        return super().reducer_override(cls) is not NotImplemented and not standard_objects.reduce_type_of_ctypes(cls)

    def _allow_per_process(self, values: Iterable[object]) -> None:
        """Notes the locks and similar objects among these values as safe to make anew in the worker, instead of
        refusing them.
        """
        for value in values:
            if type(value) in standard_objects.PER_PROCESS:
                self._per_process.add(id(value))

    def _reduce_object(self, value: Any) -> Reduction | None:
        """Returns a special reduction for an instance that pickle would refuse or copy wrongly; None for the usual
        one."""
        kind: Any = type(value)
        if id(value) in self._per_process:
            return standard_objects.PER_PROCESS[kind](value)
        if id(value) in self._annotations.changed_fields:
            return tuple(self._annotations.changed_fields[id(value)].__reduce_ex__(self.proto))
        if kind is ForwardRef:
            return annotation_parts.reduce_reference(value)
        if kind is lazy_imports.LAZY_IMPORT:
            self.modules |= lazy_imports.modules_of(value)
            return lazy_imports.reduce(value)
        if kind in annotation_parts.TYPE_DEFINITIONS and not standard_objects.is_importable(value):
            return self._by_name(value, value.__name__, self._annotations.reduce_type_definition(value))
        if issubclass(kind, tuple) and hasattr(kind, "_make") and any(part is self._script for part in value):
            # pydantic's `validate_call` keeps the globals in a named tuple, to evaluate annotations later.
            shared = self._shared_globals(SCRIPT, self.globals_ref.setdefault(id(self._script), {}))
            return kind._make, ([shared if part is self._script else part for part in value],)
        if kind in copyreg.dispatch_table:
            return None
        if reduced := standard_objects.reduce_plain(value):
            return reduced
        if reduced := standard_objects.reduce_definition(value):
            return self._by_name(value, standard_objects.name_of(value), reduced)
        if reduced := standard_objects.reduce_forwarding(value, self.proto):
            return reduced
        if kind.__module__ != "__main__":
            return self._reduce_sentinel(value)
        if kind.__reduce_ex__ is enum.Enum.__reduce_ex__:
            return _reduce_member(value)
        if kind.__reduce__ is not object.__reduce__:
            return self._reduce_by_own_method(value)
        self._ordinary_types.add(kind)
        return None

    def _reduce_by_own_method(self, value: Any) -> Reduction:
        """Returns the reduction of an object of the script that has its own `__reduce__`.

        That of a singleton returns the name of a global, which the other side does not have yet, so a singleton is sent
        by value under that name.
        """
        reduced: Reduction | str = value.__reduce_ex__(self.proto)
        if not isinstance(reduced, str):
            return reduced
        return self._by_name(value, reduced, (object.__new__, (type(value),), getattr(value, "__dict__", None)))

    def _reduce_sentinel(self, value: object) -> Reduction | None:
        """Returns a reduction that looks a module's sentinel up by name, because a copy would fail an `is` test; None
        for other objects.
        """
        if type(value) is object:
            self._bare_objects += 1
            if self._bare_objects > _MOST_BARE_SENTINELS:
                return None
        home = standard_objects.home_of_sentinel(value)
        if home is None:
            return None
        module, name = home
        if any(f"{module}.".startswith(f"{package}.") for package in cloudpickle.list_registry_pickle_by_value()):
            return None
        # The copy is the default, for a global that this program has assigned to the module.
        return getattr, (sys.modules[module], name, Applied(object.__new__, type(value)))

    def _by_name(self, value: object, name: str, reduced: Reduction) -> Reduction:
        """Wraps a reduction so that the other side gets only one copy of the value, if that is the script's global of
        this name.
        """
        make, arguments, attributes = reduced
        fill = step("set_attributes", operator.is_)  # a program without Depalma does without them
        if self._is_named(value, name):
            make, fill = step("make_named", make, name), step("fill_named", fill)
        return make, arguments, attributes, None, None, fill


def _can_be_pickled(reduce_first: Callable[[object], Reduction | None], value: object) -> bool:
    """Pickles a value for a trial, since what a pickler has written cannot be taken back."""
    trial = Pickler(SimpleNamespace(write=id), 5, buffer_callback=lambda _: False)
    trial.reduce_first = reduce_first
    trial._annotations.can_have = lambda _: False  # Its own annotations get their trials if it is sent.
    return trial.try_to_dump(value)


@lru_cache(maxsize=1024)
def _reduce_code(code: CodeType, identity: int) -> Reduction:
    """Returns cloudpickle's reduction of a code object with the file name restored, which cloudpickle drops since
    3.1.3.

    Code objects of two files may compare equal, so `identity` is part of the cache key.
    """
    make, fields = Pickler.dispatch_table[CodeType](code)
    return make, tuple(code.co_filename if type(one) is str and one == "<dynamic-code>" else one for one in fields)


def owner_of(namespace: dict[str, Any]) -> str | None:
    """Returns the name under which a worker has one set of these globals; None if each pickle has its own.

    Libraries that generate code make globals for each function, and a worker must not keep all of these.
    """
    name = namespace.get("__name__")
    if namespace is vars(sys.modules["__main__"]) or name == "__mp_main__":
        return SCRIPT
    if known := script.owner_of(namespace):
        return known
    if name == "__main__":  # A profiler or a debugger runs the script in globals of its own.
        return f"__main__ at {id(namespace)}"
    return name if type(name) is str and getattr(sys.modules.get(name), "__dict__", None) is namespace else None


def _globals_among_defaults(function: FunctionType) -> list[str]:
    """Returns the globals that are default arguments of a function, so that a worker can use its own for them too."""
    defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
    wanted = {id(value) for value in defaults if script.has_identity(value)}
    return [name for name, value in list(function.__globals__.items()) if id(value) in wanted] if wanted else []


def _subclasses_beside(cls: type) -> list[type]:
    """Returns the direct subclasses that the module of a class defines, the eldest first."""
    subclasses: list[type] = type.__subclasses__(cls)
    return [one for one in subclasses if one.__module__ == cls.__module__]


def _reduce_member(member: enum.Enum) -> Reduction:
    """Returns a reduction that finds a member of the script's enum by its name, or else by its value.

    A worker may have the enum already, with a copy of the value that is not equal to this one. But only the names in
    the class statement mean the same to another process. A member that `_missing_` has made may have any name.
    Pickle's own choice will not do, since it is the name in some releases of Python 3.11 and the value in others.
    """
    kind, name = type(member), getattr(member, "_name_", "")
    is_declared = name in kind._member_names_ and kind.__members__[name] is member
    # The script's metaclass may have given `kind[name]` and `kind.name` other meanings.
    return (enum.EnumType.__getitem__, (kind, name)) if is_declared else (kind, (member._value_,))
