"""Takes a class apart for `class_building.py`, and adds the parts to cloudpickle's reduction of it."""

from __future__ import annotations

import collections.abc
import copyreg
import enum
import inspect
import numbers
import pickle
import sys
import types
from collections.abc import Sequence
from typing import Any

from depalma.shipping import code_scan, installed
from depalma.shipping.class_building import Beginning, Body, Member, Outline
from depalma.shipping.rebuilding import Applied, member_slot, step
from depalma.shipping.script import Slot
from depalma.shipping.standard_objects import Reduction

#: The interpreter, `abc`, `copyreg` and `class_building` make these anew for the copy.
_NOT_SENT = frozenset({"__dict__", "__weakref__", "__slotnames__", "_abc_impl", "_member_map_"})
#: What these hold is sent by `annotation_parts.py`.
_ANNOTATIONS = frozenset({"__annotations__", "__annotations_cache__", "__annotate__", "__annotate_func__"})
#: Unpickling an instance, or a set of instances, needs these.
_USED_BY_PICKLE = ("__setstate__", "__hash__", "__eq__", "__dataclass_fields__")
_METHOD_TYPES = (types.FunctionType, classmethod, staticmethod, property)
_CONSTANT_TYPES = (str, bytes, int, float, bool, types.NoneType)
#: A subclass stands before its base.
_MUTABLE_CONTAINERS: tuple[type, ...] = (collections.OrderedDict, dict, list, set, bytearray)
#: The abstract classes of the standard library that do not recognise a class by its methods.
_REGISTRIES = (
    collections.abc.Sequence, collections.abc.MutableSequence, collections.abc.Set, collections.abc.MutableSet,
    collections.abc.Mapping, collections.abc.MutableMapping,
    numbers.Number, numbers.Complex, numbers.Real, numbers.Rational, numbers.Integral,
)  # fmt: skip


def reduce_empty_class(
    cls: type, reduced: Reduction, attributes: dict[str, Any], *, is_named: bool, after: Sequence[object]
) -> Reduction:
    """Returns the part of a class's reduction that creates it. A pickle may have it several times, and gets one class.

    `reduced` is cloudpickle's reduction. `after` is unpickled between the bases and the class.
    """
    make, arguments, *_ = reduced
    *_, class_id, _ = arguments
    return step("make_class", make, class_id, is_named, tuple(_outline(cls, attributes)), *after), arguments


def reduce_class(
    cls: type,
    reduced: Reduction,
    attributes: dict[str, Any],
    empty: Reduction,
    companions: list[object],
    slots: dict[Slot, object],
) -> Reduction:
    """Returns cloudpickle's reduction of a class, with the steps of `rebuilding.py` in place of its own.

    `empty` is from `reduce_empty_class`. `companions` are sent along, though the class has no reference to them.
    What the class holds is added to `slots`.
    """
    if _has_native_fields(cls):
        raise pickle.PicklingError(f"the fields of the class {cls.__qualname__} are known only to its metaclass")
    _, arguments, state, _, _, fill = reduced
    *_, class_id, _ = arguments
    default_attributes, _ = state
    for name in default_attributes.keys() - attributes.keys() - {"_abc_impl"}:
        del default_attributes[name]
    default_attributes |= {name: attributes[name] for name in default_attributes if name in attributes}

    default_attributes.get("_abc_impl", []).sort(key=lambda one: one.__qualname__)  # They come out of a set.
    body = Body(
        attributes=attributes,
        member_attributes={name: vars(member) for name, member in _members(cls).items()},
        virtual_subclasses=default_attributes.get("_abc_impl", []),
        virtual_bases=[base for base in _REGISTRIES if issubclass(cls, base) and base not in cls.__mro__],
        reducer=copyreg.dispatch_table.get(cls),
    )
    slots |= {(class_id, name): value for name, value in attributes.items()}
    slots |= {member_slot(class_id, name): value for name, value in body.member_attributes.items()}
    fill = step("fill_class", fill, class_id, _early_steps(cls, attributes, companions), tuple(body))
    return *empty, state, None, None, fill


def _has_native_fields(cls: type) -> bool:
    """Returns whether an extension has made fields of the class body, as for a `msgspec.Struct`."""
    create = type(cls).__new__
    is_native = create is not type.__new__ and isinstance(create, types.BuiltinFunctionType)
    return is_native and any(type(value) is types.MemberDescriptorType for value in vars(cls).values())


def attributes_of(cls: type) -> dict[str, Any]:
    """Returns the attributes of a class that have to be sent, leaving out caches and what creating the class makes
    anew.
    """
    attributes = {name: value for name, value in vars(cls).items() if not _is_made_anew(cls, name, value)}
    if isinstance(cls, enum.EnumType):
        # Without the combinations of flags, which are cached there on first use.
        by_value = attributes["_value2member_map_"].items()
        attributes["_value2member_map_"] = {key: member for key, member in by_value if member._name_ in cls.__members__}
    return attributes


def _is_made_anew(cls: type, name: str, value: object) -> bool:
    """Returns whether a class attribute need not be sent, because creating the copy of the class makes it again."""
    is_slot = type(value) is types.MemberDescriptorType and value.__objclass__ is cls
    is_field_of_ctypes = type(value).__name__ == "CField"
    return name in _NOT_SENT or name in _ANNOTATIONS or is_slot or is_field_of_ctypes


def _outline(cls: type, attributes: dict[str, Any]) -> Outline:
    """Returns what is needed to create the empty class.

    Its namespace has the constants, which hooks of base classes may read.
    """
    namespace: dict[str, Any] = {"__module__": cls.__module__, "__qualname__": cls.__qualname__}
    if isinstance(vars(cls).get("__dict__"), property):
        namespace["__dict__"] = vars(cls)["__dict__"]
    if "__orig_bases__" in attributes:
        namespace["__orig_bases__"] = attributes["__orig_bases__"]
    # Libraries that make fields of a class body, such as pydantic, are used to the empty one that cloudpickle gives.
    if not _has_hook_of_library(cls):
        # The hooks of the user's modules may read constants, as in `REGISTRY[cls.name] = cls`.
        namespace |= {name: value for name, value in attributes.items() if type(value) in _CONSTANT_TYPES}
        namespace.pop("_is_runtime_protocol", None)  # Python 3.15 would take it for inherited, and warn.
        if "__slots__" in attributes:
            namespace["__slots__"] = attributes["__slots__"]
    return Outline(type(cls), cls.__name__, cls.__bases__, namespace)


def _has_hook_of_library(cls: type) -> bool:
    """Returns whether a metaclass or an `__init_subclass__` of an installed third-party package runs when the class is
    created.
    """
    metaclass: type = type(cls)
    owners = [*metaclass.__mro__, *(base for base in cls.__mro__ if "__init_subclass__" in vars(base))]
    packages = {str(owner.__module__).partition(".")[0] for owner in owners} - {"__main__"}
    return any(name not in sys.stdlib_module_names and not installed.may_be_own(name) for name in packages)


def _early_steps(cls: type, attributes: dict[str, Any], companions: list[object]) -> list[object]:
    """Returns steps that make the class usable bit by bit.

    Its attributes, and the globals of its methods, may hold instances of it. These are unpickled before it is filled.
    """

    def set_early(names: collections.abc.Iterable[str]) -> list[object]:
        chosen = {name: attributes[name] for name in names if name in attributes}
        return [Applied(step("set_early", id, chosen), cls)] if chosen else []

    steps: list[object] = []
    if isinstance(cls, enum.EnumType):
        members = [tuple(_member(key, member)) for key, member in _members(cls).items()]
        beginnings = [tuple(_beginning(key, member)) for key, member in _members(cls).items() if key == member._name_]
        order = {name: value for name, value in attributes.items() if name == "_iter_member_"}
        steps.append(Applied(step("begin_members", step("add_members", id, members), beginnings, order), cls))
        steps += set_early(("_member_names_", "_member_type_", "_boundary_", "_unhashable_values_map_"))
    # Any other `__new__` waits until the end: that of a singleton reads the attribute which holds the instance.
    if issubclass(cls, enum.Enum | tuple):
        steps += set_early(["__new__"])
    steps += set_early(_USED_BY_PICKLE)
    if isinstance(cls, enum.EnumType):
        # `_missing_` and its helpers make the undeclared members among the globals of the other methods.
        steps += set_early(_with_helpers(cls, "_missing_"))
        # It may also reach any of these through a global function.
        steps += set_early(name for name, value in attributes.items() if type(value) in (classmethod, staticmethod))
    steps += companions
    steps += set_early(name for name, value in attributes.items() if type(value) in _METHOD_TYPES and name != "__new__")
    return steps


def _with_helpers(cls: type, method: str) -> list[str]:
    """Returns the name of an enum's method, and those of the methods that it names, also through each other."""
    namespaces = [vars(base) for base in cls.__mro__ if base.__module__ != "enum"]
    methods = {name for namespace in namespaces for name, value in namespace.items() if type(value) in _METHOD_TYPES}
    names = [method]
    for name in names:  # The list grows meanwhile.
        for function in (inspect.unwrap(namespace[name]) for namespace in namespaces if name in namespace):
            if isinstance(function, types.FunctionType):
                for code in code_scan.nested_code(function.__code__):
                    names += [used for used in code.co_names if used in methods and used not in names]
    return names


def _members(cls: type) -> collections.abc.Mapping[str, Any]:
    return cls.__members__ if isinstance(cls, enum.EnumType) else {}


def _member(key: str, member: Any) -> Member:
    """Returns the parts from which `class_building.add_members` rebuilds a member of an enum without calling the enum's
    `__new__`.
    """
    data_type: Any = next(
        base for base in type(member).__mro__ if isinstance(vars(base).get("__new__"), types.BuiltinFunctionType)
    )
    if data_type is object:
        data = ()
    elif hasattr(data_type, "__getnewargs__"):
        data = data_type.__getnewargs__(member)
    else:
        _, data, *_ = data_type.__reduce__(member)
    return Member(key, member._name_, member._value_, data_type, data)


def _beginning(name: str, member: Any) -> Beginning:
    constants = {key: value for key, value in vars(member).items() if _is_constant(value)}
    if isinstance(member, collections.deque):
        return Beginning(name, constants, collections.deque, (list(member), member.maxlen))
    if isinstance(member, collections.defaultdict):
        return Beginning(name, constants, collections.defaultdict, (member.default_factory, dict(member)))
    for container in _MUTABLE_CONTAINERS:
        if isinstance(member, container):
            return Beginning(name, constants, container, (container(member),))
    return Beginning(name, constants)


def _is_constant(value: object) -> bool:
    return all(map(_is_constant, value)) if type(value) is tuple else type(value) in _CONSTANT_TYPES
