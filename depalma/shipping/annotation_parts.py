"""Takes the annotations out of functions, classes, aliases and type parameters (docs/adr/0086).

An annotation travels as its value if that can be evaluated and pickled, and otherwise as its text. Nearly all can be
pickled, so they are tried one by one only after a whole pickle has failed.
"""

from __future__ import annotations

import copy
import operator
import typing
from collections.abc import Callable
from functools import partial
from types import FunctionType, NoneType
from typing import Any, ForwardRef

from depalma.shipping.annotation_values import ALONE, NOT_SENT, evaluated, is_compiled, names_in, source_texts, text_of
from depalma.shipping.rebuilding import AnnotationText, Applied, step
from depalma.shipping.standard_objects import Reduction

_TYPE_ALIAS = getattr(typing, "TypeAliasType", None)  # since Python 3.12
_TYPE_PARAMETERS = {typing.TypeVar: "", typing.TypeVarTuple: "*", typing.ParamSpec: "**"}
TYPE_DEFINITIONS = frozenset({*_TYPE_PARAMETERS, _TYPE_ALIAS})
#: The parts of a type parameter, and how a `type` statement writes them.
_SYNTAX = {"bound": ": {}", "constraints": ": (*{},)", "default": " = {}"}
#: In these attributes of a class, dataclasses and attrs keep a second copy of each annotation.
FIELDS = ("__dataclass_fields__", "__attrs_attrs__")
#: Here a model of pydantic keeps all variables of the function that has defined it, to evaluate annotations later.
_PYDANTIC_SCOPE = "__pydantic_parent_namespace__"


class Annotations:
    """The annotations of one pickle."""

    def __init__(self) -> None:
        #: Says whether a value can be pickled. None: all are taken to be.
        self.can_have: Callable[[object], bool] | None = None
        self.changed_fields: dict[int, Any] = {}  #: by the `id` of a field: its copy with a text for its type
        self._of_aliases: dict[int, tuple[object, int]] = {}  #: by the `id` of a type parameter: its alias and place

    def allows(self, value: object) -> bool:
        """Returns whether a value that only an annotation names is sent."""
        return self.can_have is None or self.can_have(value)

    def _sendable(self, evaluate: Any, read: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        """Returns annotations, with texts for those that cannot be evaluated or pickled."""
        values = evaluated(evaluate, read)
        if self.can_have is None:
            return values
        texts = source_texts(evaluate)
        return {name: one if self.allows(one) else texts.get(name) or text_of(one) for name, one in values.items()}

    def _value_or_text(self, value: object, owner: object) -> object:
        return value if self.allows(value) else ForwardRef(text_of(value), module=getattr(owner, "__module__", None))

    # ------------------------------------------------------------ functions and classes

    def of_function(self, function: FunctionType) -> dict[str, Any]:
        """Returns the annotations to write with a function."""
        return self._sendable(getattr(function, "__annotate__", None), lambda: function.__annotations__)

    def of_class(self, cls: type) -> dict[str, Any]:
        """Returns the attributes of a class that hold its annotations."""
        own, attributes = vars(cls), dict[str, Any]()
        annotate = own.get("__annotate__", own.get("__annotate_func__"))
        if annotations := self._sendable(annotate, partial(_own_annotations, cls, annotate)):
            attributes["__annotations__"] = annotations
        if "__extra_items__" in own:
            attributes["__extra_items__"] = self._value_or_text(own["__extra_items__"], cls)
        if type(scope := own.get(_PYDANTIC_SCOPE)) is dict:
            names = set(names_in([*annotations.values(), *source_texts(annotate).values()]))
            attributes[_PYDANTIC_SCOPE] = {key: one for key, one in scope.items() if key in names and self.allows(one)}
        for field in fields_of(cls) if self.can_have else ():
            if not self.allows(field.type):
                changed = self.changed_fields[id(field)] = copy.copy(field)
                object.__setattr__(changed, "type", str(source_texts(annotate).get(field.name) or text_of(field.type)))
        return attributes

    def reduce_annotate(self, annotate: Any) -> Reduction:
        """Returns the reduction of an `__annotate__`, which `update_wrapper` copies into an object."""
        return step("make_annotate", NoneType, self._sendable(annotate, partial(annotate, 1))), ()

    # ------------------------------------------------------------ aliases and type parameters

    def reduce_type_definition(self, value: Any) -> Reduction:
        """Returns the maker, arguments and attributes of one of the `TYPE_DEFINITIONS`.

        They may refer to themselves, and only a `type` statement makes one that is evaluated on demand. So the pickle
        executes such a statement, whose names get their values afterwards.
        """
        if id(value) in self._of_aliases:
            alias, place = self._of_aliases[id(value)]
            return operator.getitem, (Applied(getattr, alias, "__type_params__"), place), None
        namespace, parts = {"__name__": value.__module__}, dict[str, object]()
        fill = Applied(operator.getitem, [Applied(dict.update, namespace, parts), {}], -1)
        if type(value) is not _TYPE_ALIAS:
            if not any(is_compiled(getattr(value, f"evaluate_{part}", None)) for part in _SYNTAX):
                return self._reduce_evaluated_parameter(value)
            alias = Applied(operator.getitem, _executed(f"type _[{self._parameter(value, parts)}] = 0", namespace), "_")
            return operator.getitem, (Applied(getattr, alias, "__type_params__"), 0), fill
        name, parameters = value.__name__, value.__type_params__
        if not is_compiled(getattr(value, "evaluate_value", None)) and (parameters or not name.isidentifier()):
            aliased = self._value_or_text(_part(value, "value"), value)
            return partial(value.__class__, type_params=parameters), (name, aliased), None
        self._of_aliases |= {id(one): (value, place) for place, one in enumerate(parameters)}
        listed = f"[{', '.join(self._parameter(one, parts) for one in parameters)}]" if parameters else ""
        statement = f"type {name}{listed} = {self._put(value, 'value', parts)}"
        return operator.getitem, (_executed(statement, namespace), name), fill

    def _parameter(self, parameter: Any, parts: dict[str, object]) -> str:
        """Returns a type parameter as a `type` statement has it, and adds the values of its names to `parts`."""
        text = _TYPE_PARAMETERS[type(parameter)] + str(parameter.__name__)
        for part, syntax in _SYNTAX.items():
            if is_compiled(getattr(parameter, f"evaluate_{part}", None)):
                text += syntax.format(self._put(parameter, part, parts))
        return text

    def _put(self, owner: Any, part: str, parts: dict[str, object]) -> str:
        """Adds a part of an alias or a type parameter to `parts`, and returns its name there."""
        evaluate = getattr(owner, f"evaluate_{part}", None)
        value = self._sendable(evaluate, lambda: {ALONE: getattr(owner, f"__{part}__")}).get(ALONE, NOT_SENT)
        if type(value) is AnnotationText:
            value = ForwardRef(str(value), module=getattr(evaluate, "__globals__", {}).get("__name__"))
        name = f"__{part}_of_{owner.__name__}__"
        parts[name] = (value,) if part == "constraints" and type(value) is not tuple else value
        return name

    def _reduce_evaluated_parameter(self, parameter: Any) -> Reduction:
        """Returns the reduction of a type parameter as a call of its class makes it."""
        variances = ("covariant", "contravariant", "infer_variance")
        options: dict[str, object] = {name: True for name in variances if getattr(parameter, f"__{name}__", False)}
        if (bound := _part(parameter, "bound")) not in (None, NoneType):
            options["bound"] = self._value_or_text(bound, parameter)
        if hasattr(parameter, "has_default") and parameter.has_default():
            options["default"] = self._value_or_text(_part(parameter, "default"), parameter)
        constraints = [self._value_or_text(one, parameter) for one in _part(parameter, "constraints") or ()]
        return (
            partial(parameter.__class__, **options),
            (parameter.__name__, *constraints),
            {"__module__": parameter.__module__},
        )


def reduce_reference(reference: Any) -> Reduction:
    """Returns the reduction of a `ForwardRef` to its text. It may hold all globals, a class and caches."""
    module = (getattr(reference, "__globals__", None) or {}).get("__name__", reference.__forward_module__)
    make: Any = Applied(getattr, typing, "ForwardRef")  # Its own module differs between the versions of Python.
    return partial(make, module=module, is_class=reference.__forward_is_class__), (text_of(reference),)


def fields_of(cls: type) -> list[Any]:
    """Returns the objects that describe the fields of a dataclass, or of a class of attrs."""
    tables = (vars(cls).get(attribute, ()) for attribute in FIELDS)
    fields = (one for table in tables for one in (table.values() if isinstance(table, dict) else table))
    return [one for one in fields if hasattr(one, "type")]


def _own_annotations(cls: type, annotate: object) -> Any:
    """Returns the annotations of a class, without those of a base or of its metaclass, and without adding any."""
    if annotate is not None and "__annotations__" not in vars(cls):
        return vars(type)["__annotations__"].__get__(cls)
    stored = vars(cls).get("__annotations__", vars(cls).get("__annotations_cache__"))
    return stored if isinstance(stored, dict) else {}  # A metaclass has a descriptor there.


def _part(owner: Any, part: str) -> Any:
    try:
        return getattr(owner, f"__{part}__", None)
    except Exception:  # Python 3.12 and 3.13 evaluate it on demand, but cannot give its text.
        return () if part == "constraints" else ForwardRef(NOT_SENT)


def _executed(statement: str, namespace: dict[str, Any]) -> Applied:
    """Returns what is unpickled as the namespace, after the statement has run in it."""
    return Applied(operator.getitem, [Applied(exec, statement, namespace), namespace], -1)
