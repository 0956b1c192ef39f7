"""The classes and functions of a result that another Python has stored, rebuilt without their bytecode.

A *bare* class has the name, the bases and the constants of the stored one. Its methods are *stubs*, which raise an
error when they are called. `other_python.py` makes one where the reader has no class of that name.

A task may return an instance of a bare class, so stored results depend on the names of the functions here.
"""

from __future__ import annotations

import collections
import dataclasses
import enum
import reprlib
import types
import typing
from collections.abc import Callable
from typing import Any

from depalma.errors import HostMismatch
from depalma.shipping import class_building, script

#: Methods by which a class takes its instances apart, so that only its own code knows what the parts mean.
_REDUCERS = frozenset({"__reduce__", "__reduce_ex__"})
_ARGUMENT_WRITERS = _REDUCERS | {"__getnewargs__", "__getnewargs_ex__"}
#: Python calls these unasked, so the inherited ones stay in place of stubs.
_IMPLICIT = _ARGUMENT_WRITERS | {
    "__new__", "__init__", "__del__", "__init_subclass__", "__class_getitem__", "__getstate__", "__setstate__",
    "__getattr__", "__getattribute__", "__setattr__", "__delattr__", "__repr__", "__str__", "__format__",
    "__eq__", "__ne__", "__hash__",
}  # fmt: skip
#: These describe the stored class to its own Python, and would be untrue of the bare one.
_NOT_COPIED = frozenset({
    "__dict__", "__slots__", "__slotnames__", "__abstractmethods__", "_abc_impl", "__annotations__", "__annotate__",
    "__annotate_func__", "__annotations_cache__", "__orig_bases__", "__parameters__", "__type_params__",
    "__dataclass_fields__", "__dataclass_params__", "__signature__",
})  # fmt: skip
_COMPARISONS = ("__eq__", "__hash__", "__lt__", "__le__", "__gt__", "__ge__")
_OF_NAMED_TUPLES = ("__new__", "__getnewargs__", "__repr__", "__replace__", "_make", "_asdict", "_replace")


class Unreadable:
    """Stands for an object that could not be unpickled. As an attribute of a class, it fails when it is read."""

    def __init__(self, error: Exception) -> None:
        self.error = error

    def __get__(self, instance: object, owner: type) -> Any:
        raise AttributeError(f"this attribute could not be unpickled ({self.error}): {_remedy(owner)}")


def stub(python: str, code_name: str) -> Any:
    """Returns a function that fails with the reason, in place of one whose code has this qualified name."""

    def function(*_: object, **__: object) -> None:
        raise HostMismatch(
            f"{function.__qualname__} was stored by {python}, whose bytecode cannot run here: define it, or its "
            f"class, {_where()}"
        )

    vars(function)["stored_code"] = function.__qualname__ = code_name
    return function


def code_name(value: object) -> str | None:
    """Returns the qualified name of the code that a stub stands for; None for anything else."""
    if isinstance(value, classmethod | staticmethod):
        value = value.__func__
    return vars(value).get("stored_code") if isinstance(value, types.FunctionType) else None


def native_base(cls: type) -> Any:
    """Returns the built-in type of which the instances of a class are made, such as `object` or `tuple`."""
    return next(base for base in cls.__mro__ if isinstance(vars(base).get("__new__"), types.BuiltinFunctionType))


def _where() -> str:
    return "in the script, and name it in the task's function" if script.is_in_worker() else "in this program"


def _remedy(cls: type) -> str:
    if "<locals>" not in cls.__qualname__:
        return f"define the class {cls.__qualname__} {_where()}"
    return f'define a global class with the line __qualname__ = "{cls.__qualname__}" {_where()}'


# ---------------------------------------------------------------- classes


def make(module: str, name: str, qualname: str, bases: tuple[type, ...], members: dict[str, object]) -> Any:
    """Returns a bare class without its attributes. `members` are those of an enum."""
    namespace = {"__module__": module, "__qualname__": qualname}
    kept = tuple(base for base in bases if base not in (typing.Generic, typing.Protocol))
    cls: Any = types.new_class(name, kept, exec_body=lambda body: body.update(namespace | members))
    cls.__class_getitem__ = classmethod(types.GenericAlias)  # An instance of `Box[int]` has that as an attribute.
    cls.__stored_methods__ = None  # until it is filled
    return cls


def add_members(cls: Any, members: list[tuple[Any, ...]], names: list[str]) -> None:
    """Gives an enum its members exactly as they were stored. `names` are those which iterating over it gives."""
    cls._value2member_map_.clear()
    class_building.add_members(cls, [class_building.Member(*member) for member in members])
    cls._member_names_[:] = names
    for place, name in enumerate(names):  # A combination of flags may list its members before they are filled.
        cls[name]._sort_order_ = place


def is_bare(value: object) -> bool:
    """Returns whether a value is a bare class."""
    return isinstance(value, type) and "__stored_methods__" in vars(value)


def fill(cls: Any, attributes: dict[str, Any]) -> None:
    """Gives a bare class the attributes of the stored one, with stubs for its methods."""
    generated = _generate(cls, attributes)
    lost = {name for name, value in attributes.items() if code_name(value) or isinstance(value, Unreadable)}
    lost -= generated.keys()
    for name, value in attributes.items():
        is_replaced = name in lost and (name in _IMPLICIT or _is_built_in(cls, name))
        # The reader's `enum` has made those anew, in the form that it needs.
        is_of_enum = issubclass(cls, enum.Enum) and (name in cls.__members__ or name[0] == name[-1] == "_")
        if name not in _NOT_COPIED and not is_replaced and (name in lost or not is_of_enum):
            setattr(cls, name, value)
    for name, value in generated.items():
        setattr(cls, name, value)
    if lost & {"__eq__", "__hash__"} and not issubclass(cls, enum.Enum):
        _compare_by_identity(cls)
    if cls.__repr__ is object.__repr__:
        cls.__repr__ = _show
    if "__str__" in lost and issubclass(cls, BaseException):
        cls.__str__, cls.stored_message = _message, None
    cls.__abstractmethods__ = frozenset()
    inherited = {name for base in cls.__bases__ for name in getattr(base, "__stored_methods__", None) or ()}
    cls.__stored_methods__ = (inherited - attributes.keys()) | lost


def _is_built_in(cls: type, name: str) -> bool:
    """Returns whether a class inherits a method from a built-in type. Its data cannot be reached without those."""
    return name in dir(native_base(cls)) and callable(getattr(native_base(cls), name))


def field_names(attributes: Any) -> list[str]:
    """Returns the fields of a dataclass, from the attributes of the class."""
    fields = attributes["__dataclass_fields__"].values()
    return [field.name for field in fields if field._field_type.name == "_FIELD"]


def _generate(cls: type, attributes: dict[str, Any]) -> dict[str, Any]:
    """Returns what libraries had generated for a named tuple, a dataclass or a class of attrs, generated anew."""
    names = {name: code_name(value) or "" for name, value in attributes.items()}
    if "_fields" in attributes and tuple in cls.__bases__:
        twin = vars(collections.namedtuple(cls.__name__, attributes["_fields"], rename=True))
        return {name: twin[name] for name in _OF_NAMED_TUPLES if name in twin}
    if "__dataclass_fields__" in attributes:
        stored = [attributes["__dataclass_fields__"][name] for name in field_names(attributes)]
        fields = [(one.name, Any, dataclasses.field(compare=one.compare, hash=one.hash)) for one in stored]
        twin = vars(dataclasses.make_dataclass(cls.__name__, fields, init=False, order=True, unsafe_hash=True))
        made = [name for name in _COMPARISONS if names.get(name, "").startswith("__create_fn__")]
        return {name: twin[name] for name in (*made, "__dataclass_fields__", "__dataclass_params__")}
    if "__attrs_attrs__" in attributes and names.get("__setstate__", "").endswith("slots_setstate"):
        return {"__setstate__": _set_fields}
    return {}


def _set_fields(self: object, state: dict[str, object]) -> None:
    vars(self).update(state)


def _compare_by_identity(cls: Any) -> None:
    """Any other equality might make one key of two."""
    cls.__eq__, cls.__ne__, cls.__hash__ = object.__eq__, object.__ne__, object.__hash__


@reprlib.recursive_repr()
def _show(self: object) -> str:
    shown = (f"{name}={value!r}" for name, value in vars(self).items() if name != "__orig_class__")
    return f"{type(self).__qualname__}({', '.join(shown)})"


def _message(self: Any) -> str:
    return str(self.stored_message or native_base(type(self)).__str__(self))


# ---------------------------------------------------------------- instances


def instance(cls: Any, arguments: tuple[object, ...], create: Callable[[], object], methods: set[str]) -> object:
    """Returns an instance of a bare class. `create` hands `arguments` to these methods of the class.

    Errors: HostMismatch.
    """
    lost = cls.__stored_methods__
    if not (arguments and lost & _ARGUMENT_WRITERS and lost & methods):
        return create()
    _require_plain(cls, native_base(cls) is object)
    made = object.__new__(cls)
    if lost & {*_REDUCERS, "__getstate__"}:  # Otherwise all its attributes follow.
        _keep(made, "stored_args", arguments)
    return made


def keep_state(made: object, state: object) -> None:
    """Gives an instance the state that was meant for the `__setstate__` of its stored class. Errors: HostMismatch."""
    cls: Any = type(made)
    _require_plain(cls, native_base(cls) is object or not cls.__stored_methods__ & _REDUCERS)
    _keep(made, "stored_state", state)


def _require_plain(cls: type, is_plain: bool) -> None:
    """Refuses an instance whose base would be left without its data, and would pass for an empty list or array."""
    if not is_plain or hasattr(cls, "__setstate__"):
        raise HostMismatch(f"only its own methods can unpack an instance of {cls.__qualname__}: {_remedy(cls)}")


def _keep(made: object, name: str, parts: object) -> None:
    """Keeps the parts as they are. They may look like attributes, but need not have the values of those."""
    vars(made)[name] = parts
    cls: Any = type(made)
    if cls.__getattribute__ is not _attribute_of_packed:
        cls.__getattribute__ = _attribute_of_packed
        if native_base(cls) is object:
            _compare_by_identity(cls)


def _attribute_of_packed(self: object, name: str) -> object:
    """Hides the defaults in the class, which would pass for the values of an instance that is not unpacked."""
    cls, own = type(self), object.__getattribute__(self, "__dict__")
    kept = " and ".join(f".{one}" for one in ("stored_args", "stored_state") if one in own)
    if kept and name not in own and not name.startswith("__") and not hasattr(native_base(cls), name):
        raise AttributeError(f"this {cls.__qualname__} has no {name!r}, and its data is in {kept}: {_remedy(cls)}")
    return object.__getattribute__(self, name)
