"""Builds a copy of a class from its parts, which `class_parts.py` has collected.

The copy gets the attributes that the original has now. The script's own metaclasses and `__init_subclass__` hooks do
not run again: what they did is in those attributes and in the script's globals. The hooks of modules do run, because
this process has imported the modules anew.

The named tuples are pickled as plain ones, which any program can load.
"""

from __future__ import annotations

import abc
import enum
import pickle
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from depalma.shipping import script_classes

#: The metaclasses of these modules only compute attributes, and would refuse a class without its body.
_SKIPPED_METACLASSES = frozenset({"builtins", "abc", "enum", "typing", "typing_extensions"})


class Outline(NamedTuple):
    """What is needed to create a class. None of it refers to the class."""

    metaclass: type
    name: str
    bases: tuple[type, ...]
    namespace: dict[str, Any]


class Body(NamedTuple):
    """The rest of a class."""

    attributes: dict[str, Any]
    member_attributes: dict[str, dict[str, Any]]  #: of an enum, by the name of the member
    virtual_subclasses: list[type]  #: registered with this abstract class
    virtual_bases: list[abc.ABCMeta]  #: the abstract classes with which it is registered
    reducer: Any  #: registered with `copyreg`, or None


class Member(NamedTuple):
    """A member of an enum."""

    key: str  #: differs from the name if it is an alias
    name: str
    value: object
    data_type: Any  #: the built-in type of which it is an instance, such as `int` or `object`
    data: tuple[Any, ...]  #: the arguments of that type's `__new__`


class Beginning(NamedTuple):
    """What a member of an enum gets at once, since it may be hashed or combined before its class is filled."""

    name: str
    constants: dict[str, object]  #: the attributes that cannot refer to the enum
    container: Any = None  #: such as `list`, if the member is a mutable container, which its `__new__` leaves empty
    contents: tuple[object, ...] = ()  #: the arguments of that type's `__init__`


def make(outline: Outline) -> Any:
    """Returns a class without its body. Errors: UnpicklingError."""
    try:
        with _without_hooks_of_script(outline.bases):
            return _create(*outline)
    except Exception as error:
        raise pickle.UnpicklingError(
            f"the class {outline.name} cannot be rebuilt in another process, because its metaclass or the "
            f"__init_subclass__ of a base raised {error!r}: move the class to a module, and import it from there"
        ) from error


def _create(metaclass: Any, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> Any:
    """Creates an empty class without calling its metaclass, so that only a metaclass from an imported module runs its
    hooks.
    """
    imported = _imported_metaclass(metaclass)
    if issubclass(metaclass, enum.EnumType):
        namespace = {**namespace, "_member_map_": {}, "_value2member_map_": {}}
    if imported is type:
        creator: Any = abc.ABCMeta if issubclass(metaclass, abc.ABCMeta) else type
        return creator.__new__(metaclass, name, bases, namespace)
    prepared = imported.__prepare__(name, bases)
    prepared.update(namespace)
    cls = imported.__new__(metaclass, name, bases, prepared)
    imported.__init__(cls, name, bases, prepared)
    return cls


def _imported_metaclass(metaclass: type) -> Any:
    """Returns the nearest metaclass whose methods have to run; `type` if there is none."""
    if not issubclass(metaclass, enum.EnumType):
        for base in metaclass.__mro__:
            is_skipped = base.__module__ in _SKIPPED_METACLASSES or script_classes.is_tracked(base)
            if issubclass(base, type) and not is_skipped:
                return base
    return type


@contextmanager
def _without_hooks_of_script(bases: tuple[type, ...]) -> Iterator[None]:
    """Temporarily removes `__init_subclass__` from the bases that came by value.

    Python has no way to create a subclass without calling that hook.
    """
    hooks = {
        ancestor: vars(ancestor)["__init_subclass__"]
        for base in bases
        for ancestor in base.__mro__
        if "__init_subclass__" in vars(ancestor) and script_classes.is_tracked(ancestor)
    }
    for ancestor in hooks:
        _imported_metaclass(type(ancestor)).__delattr__(ancestor, "__init_subclass__")
    try:
        yield
    finally:
        for ancestor, hook in hooks.items():
            set_attributes(ancestor, {"__init_subclass__": hook})


def add_members(cls: Any, members: list[Member]) -> None:
    """Gives an enum its members. Its `__new__` and `__init__` cannot be called: their arguments are not known."""
    for key, name, value, data_type, data in members:
        if key == name:
            member = data_type.__new__(cls, *data)
            vars(member).update(_name_=name, _value_=value)
            with suppress(TypeError):  # a value without a hash is found by a search of the members
                cls._value2member_map_.setdefault(value, member)
        else:
            member = cls._member_map_[name]
        cls._member_map_[key] = member
        type.__setattr__(cls, key, member)


def begin_members(cls: Any, beginnings: list[Beginning]) -> None:
    """Gives the new members of an enum their items and their constant attributes."""
    for name, constants, container, contents in beginnings:
        member = cls._member_map_[name]
        vars(member).update(constants)
        if container is not None:
            container.__init__(member, *contents)


def set_attributes(cls: type, attributes: dict[str, Any], *, in_place: bool = False) -> None:
    """Sets attributes of a class, bypassing the `__setattr__` of a metaclass that the script defines.

    `in_place` is for a class that is complete, whose attributes have their order.
    """
    metaclass = _imported_metaclass(type(cls))
    for name, value in attributes.items():
        # A name that was set early moves to the end, so that `vars(cls)` has the order of the class statement.
        if not in_place and metaclass is type and name in vars(cls) and not name.startswith("__"):
            type.__delattr__(cls, name)
        metaclass.__setattr__(cls, name, value)


def fill(cls: Any, body: Body, *, in_place: bool = False) -> None:
    """Sets the attributes of a class that `make` has created, and restores its registrations with abstract base
    classes.
    """
    if isinstance(cls, enum.EnumType) and "_value2member_map_" in body.attributes:
        # Flags compare by identity, so the combinations that were made while the class was loaded have to stay.
        by_value = vars(cls)["_value2member_map_"].items()
        declared = set(map(id, vars(cls)["_member_map_"].values()))
        combinations = {value: member for value, member in by_value if id(member) not in declared}
        body.attributes["_value2member_map_"].update(combinations)
    set_attributes(cls, body.attributes, in_place=in_place)
    for name, attributes in body.member_attributes.items():
        if name in cls.__members__:  # The sender's `_missing_` may have added members since this copy was made.
            vars(cls.__members__[name]).update(attributes)
    for subclass in body.virtual_subclasses:
        abc.ABCMeta.register(cls, subclass)
    for base in body.virtual_bases:
        base.register(cls)
