"""Decides which annotations of a pickle travel as values, and which as text (see DESIGN.md).

Where a function or class is written, an annotation is a value only if it consists of the standard library. The others
are *withheld*, and their texts stand in their place. At the end of the pickle it is known what that has anyway, and
whether its code reads annotations. The values that may follow are written there, for `sent_annotations.py`.
"""

from __future__ import annotations

import copy
import dataclasses
import operator
import sys
import typing
from collections.abc import Callable
from functools import cached_property, partial
from types import BuiltinFunctionType, FunctionType, ModuleType, NoneType
from typing import Any, ForwardRef, NamedTuple, Protocol

from depalma.shipping import annotation_values, lazy_imports, standard_objects
from depalma.shipping.annotation_values import ALONE, NOT_SENT, leaves, names_in, text_of
from depalma.shipping.rebuilding import Applied, step
from depalma.shipping.sent_annotations import FIELDS, SentAnnotations, annotate_of, fields_of
from depalma.shipping.standard_objects import Reduction

_TYPE_ALIAS = getattr(typing, "TypeAliasType", None)  # since Python 3.12
_TYPE_PARAMETERS = {typing.TypeVar: "", typing.TypeVarTuple: "*", typing.ParamSpec: "**"}
TYPE_DEFINITIONS = frozenset({*_TYPE_PARAMETERS, _TYPE_ALIAS})
#: The parts of a type parameter, and how a `type` statement writes them.
_SYNTAX = {"bound": ": {}", "constraints": ": (*{},)", "default": " = {}"}
#: Here a model of pydantic keeps all variables of the function that has defined it, to evaluate annotations later.
_PYDANTIC_SCOPE = "__pydantic_parent_namespace__"
_MOST_KNOWN = 4096
#: By `id`, and kept alive: annotations that are standard in any program. Each call of a dataclass brings the same.
_known: dict[int, object] = {}


class Pickle(Protocol):
    """What has to be known of the pickle that is being written."""

    def has(self, leaf: object) -> bool:
        """Returns whether it has this definition already, or refers to its package."""

    def reads_annotations(self) -> bool:
        """Returns whether some of its code may read annotations."""

    def has_reading_package(self) -> bool:
        """Returns whether it refers to an installed package that may read annotations."""

    def can_have(self, value: object) -> bool:
        """Returns whether the value can be pickled."""


class _Holder(NamedTuple):
    """Something that has annotations."""

    target: object  #: see `sent_annotations.complete`
    given: dict[str, Any]  #: what was written with it
    withheld: dict[str, Any]
    sources: list[str]  #: the annotations in `given` whose text can be evaluated in the script's globals
    definition: object = None  #: the alias or type parameter, if the target is its namespace


class Annotations:
    """The annotations of one pickle."""

    def __init__(self, pickle: Pickle, script: dict[str, Any]) -> None:
        self._pickle, self._script = pickle, script
        self._holders: list[_Holder] = []
        #: By `id`: the objects that describe a field of a class and go with other attributes, and these attributes.
        self.changed_fields: dict[int, dict[str, object]] = {}
        #: By `id`: the aliases and type parameters that have got withheld values, and these values.
        self.completed: dict[int, list[object]] = {}
        self.named: list[str] = []  #: the names in the texts that were made here
        self._ahead: list[object] = []
        self._of_aliases: dict[int, tuple[object, int]] = {}  #: by the `id` of a type parameter: its alias and place

    # ------------------------------------------------------------ what may travel

    def is_standard(self, annotation: object) -> bool:
        """Returns whether an annotation consists of nothing but the standard library and what is written in it."""
        if id(annotation) in _known:
            return True
        parts = list(leaves(annotation))
        if not all(map(self._is_standard_leaf, parts)):
            return False
        if (
            len(_known) < _MOST_KNOWN
            and not any(type(part) in (str, bytes, ForwardRef) or lazy_imports.is_lazy(part) for part in parts)
            and type(annotation) is not list
        ):
            _known[id(annotation)] = annotation
        return True

    def _is_standard_leaf(self, leaf: Any) -> bool:
        kind = type(leaf)
        if kind is str or kind is bytes:
            return leaf not in self._texts_of_script
        if kind is ForwardRef or leaf is dataclasses.KW_ONLY or lazy_imports.is_lazy(leaf):
            return True
        return package_of(leaf) in sys.stdlib_module_names

    @cached_property
    def _texts_of_script(self) -> set[str | bytes]:
        """A text in an annotation is data if a global has it too, as after `Literal[KEY]`."""
        return {value for value in list(self._script.values()) if type(value) is str or type(value) is bytes}

    def may_follow(self, value: object, *, is_global: bool = False) -> bool:
        """Returns whether an annotation that is not standard may be written now, or a global that one names."""
        parts = leaves(annotation_values.as_data(value) if is_global else value)
        if all(self._is_standard_leaf(leaf) or self._pickle.has(leaf) for leaf in parts):
            return True
        return self._pickle.reads_annotations() and self._pickle.can_have(value)

    def at_once(self, annotation: object, definition: object) -> object:
        """Returns the value or the text of an annotation that cannot be changed once its definition is made."""
        if self.is_standard(annotation):
            return annotation
        if self.may_follow(annotation):
            self.completed.setdefault(id(definition), []).append(annotation)
            return annotation
        self.named += names_in(text := text_of(annotation))
        return ForwardRef(text, module=getattr(definition, "__module__", None))

    def ahead(self) -> list[object]:
        """Returns those of the values that were just withheld which have to be written with their definition.

        pydantic builds a validator while it is unpickled, and needs the classes in its schema to be complete by then.
        """
        values, self._ahead = self._ahead, []
        return list(filter(self.may_follow, values)) if values and self._pickle.has_reading_package() else []

    def rest(self) -> list[tuple[Any, ...]]:
        """Returns the entries for `sent_annotations.complete`. Writing them may bring further ones."""
        holders, self._holders = self._holders, []
        entries = []
        for target, given, withheld, sources, definition in holders:
            values = {name: value for name, value in withheld.items() if self.may_follow(value)}
            if values and definition is not None:
                self.completed.setdefault(id(definition), []).extend(values.values())
            entries.append((target, given, values, sources))
        return entries

    # ------------------------------------------------------------ functions and classes

    def of(self, target: Any) -> dict[str, Any]:
        """Returns the annotations to write with a function or class."""
        annotate = annotate_of(target)
        if annotate is None and type(target) is FunctionType and not target.__annotations__:
            return {}
        read = partial(getattr if type(target) is FunctionType else _own_attribute, target, "__annotations__")
        holder = self._split(target, annotate, read)
        if holder.withheld or (annotate is not None and holder.given):
            self._holders.append(holder)
        return holder.given

    def reduce_annotate(self, annotate: Any) -> Reduction:
        """Returns the reduction of an `__annotate__`, which `update_wrapper` copies into an object."""
        holder = self._split(annotate, annotate, partial(annotate, 1))
        self._holders.append(holder)
        return step("make_annotate", NoneType, holder.given), ()

    def _split(self, target: object, evaluate: Any, read: Callable[[], dict[str, Any]]) -> _Holder:
        """Evaluates annotations, and replaces those that are not standard by their texts."""
        if type(evaluate) is SentAnnotations:  # They have come with a call, and go on with a result.
            values, unresolved = evaluate.values, evaluate.pending()
        else:
            values, unresolved = annotation_values.evaluated(evaluate, read)
        withheld = {name: one for name, one in values.items() if name not in unresolved and not self.is_standard(one)}
        given = dict(values)
        if not (withheld or unresolved):
            return _Holder(target, given, {}, [])
        self._ahead += withheld.values()
        texts = _texts_of(evaluate)
        given |= {name: texts.get(name) or text_of(value) for name, value in withheld.items()}
        changed = [*withheld, *unresolved]
        self.named += (word for name in changed for word in names_in(given[name]))
        return _Holder(target, given, withheld, self._sources(evaluate, [name for name in changed if name in texts]))

    def _sources(self, evaluate: Any, names: list[str]) -> list[str]:
        """Returns those of these annotations whose source refers to the script's globals alone."""
        if type(evaluate) is SentAnnotations:
            return [name for name in names if name in evaluate.sources]
        if not names or evaluate.__globals__ is not self._script:
            return []
        cells = dict(zip(evaluate.__code__.co_freevars, evaluate.__closure__ or (), strict=True))
        nearer = {*cells, *(cells["__classdict__"].cell_contents if "__classdict__" in cells else ())}
        return [name for name in names if nearer.isdisjoint(names_in(_texts_of(evaluate)[name]))]

    def of_class(self, cls: type) -> dict[str, Any]:
        """Returns the attributes of a class that have to be replaced, because they hold or show annotations."""
        replaced: dict[str, Any] = {}
        if "__extra_items__" in vars(cls):
            replaced["__extra_items__"] = self.at_once(vars(cls)["__extra_items__"], cls)
        if type(scope := vars(cls).get(_PYDANTIC_SCOPE)) is dict:
            replaced[_PYDANTIC_SCOPE] = self._named_in_scope(cls, scope)
        for field in vars(cls).get("__pydantic_fields__", {}).values():  # They keep what `Annotated` holds.
            if len(metadata := list(filter(self._pickle.can_have, field.metadata))) < len(field.metadata):
                self.changed_fields[id(field)] = {"metadata": metadata, "_original_annotation": field.annotation}
        for attribute in FIELDS:
            if not (fields := fields_of(cls, attribute)):
                continue
            self._withhold_field_types(cls, attribute, fields)
            # Python writes the `repr` of a dataclass's annotations into its docstring.
            is_made_up = type(doc := vars(cls).get("__doc__")) is str and doc.startswith(f"{cls.__name__}(")
            if is_made_up and any(self._shows_data(field.type) for field in fields):
                replaced["__doc__"] = f"{cls.__name__}({', '.join(field.name for field in fields)})"
        return replaced

    def _shows_data(self, annotation: object) -> bool:
        """Returns whether the `repr` of an annotation may have more than names."""
        return id(annotation) not in _known and any(
            text_of(leaf) != leaf.__forward_arg__
            if type(leaf) is ForwardRef
            else not (annotation_values.is_definition(leaf) or self._is_standard_leaf(leaf))
            for leaf in leaves(annotation)
        )

    def _named_in_scope(self, cls: type, scope: dict[str, Any]) -> dict[str, Any]:
        """Returns those variables of the function around a class that its annotations name."""
        annotate = annotate_of(cls)
        values, _ = annotation_values.evaluated(annotate, partial(_own_attribute, cls, "__annotations__"))
        names = set(names_in([*values.values(), *_texts_of(annotate).values()]))
        return {
            name: value for name, value in scope.items() if name in names and self.may_follow(value, is_global=True)
        }

    def _withhold_field_types(self, cls: type, attribute: str, fields: list[Any]) -> None:
        holder = _Holder((cls, attribute), {}, {}, [])
        for field in fields:
            if annotation_values.is_unresolved(field.type):
                reference = ForwardRef(self._text_of_field(cls, field), module=cls.__module__)
                self.changed_fields[id(field)] = {"type": reference}
            elif not self.is_standard(field.type):
                holder.withheld[field.name] = field.type
                holder.given[field.name] = self._text_of_field(cls, field)
                self.changed_fields[id(field)] = {"type": holder.given[field.name]}
        if holder.withheld:
            self._holders.append(holder)

    def _text_of_field(self, cls: type, field: Any) -> str:
        all_texts = (_texts_of(annotate_of(base)) for base in cls.__mro__)
        return next((texts[field.name] for texts in all_texts if field.name in texts), None) or text_of(field.type)

    def reduce_field(self, field: Any, protocol: int) -> Reduction:
        """Returns the reduction of one of the `changed_fields`."""
        changed = copy.copy(field)
        for name, value in self.changed_fields[id(field)].items():
            object.__setattr__(changed, name, value)
        return tuple(changed.__reduce_ex__(protocol))

    def reduce_reference(self, reference: Any) -> Reduction:
        """Returns the reduction of a `ForwardRef` to its text. It may hold all globals, a class and caches."""
        module = reference.__forward_module__
        if annotation_values.is_unresolved(reference):
            module = reference.__globals__.get("__name__")
            self.named += names_in(reference)
        make: Any = Applied(getattr, typing, "ForwardRef")  # Its own module differs between the versions of Python.
        return partial(make, module=module, is_class=reference.__forward_is_class__), (text_of(reference),)

    # ------------------------------------------------------------ aliases and type parameters

    def reduce_type_definition(self, value: Any) -> Reduction:
        """Returns the maker, arguments and attributes of one of the `TYPE_DEFINITIONS`.

        They may refer to themselves, and only a `type` statement makes one that is evaluated on demand. So the pickle
        executes such a statement, whose names get their values at its end.
        """
        if id(value) in self._of_aliases:
            alias, place = self._of_aliases[id(value)]
            return operator.getitem, (Applied(getattr, alias, "__type_params__"), place), None
        namespace = {"__name__": value.__module__}
        if type(value) is not _TYPE_ALIAS:
            if not any(annotation_values.is_compiled(getattr(value, f"evaluate_{part}", None)) for part in _SYNTAX):
                return self._reduce_evaluated_parameter(value)
            executed = _executed(f"type _[{self._parameter(value, namespace, value)}] = None", namespace)
            return (
                operator.getitem,
                (Applied(getattr, Applied(operator.getitem, executed, "_"), "__type_params__"), 0),
                None,
            )
        name, parameters = value.__name__, value.__type_params__
        is_statement = annotation_values.is_compiled(getattr(value, "evaluate_value", None))
        if not is_statement and (parameters or not name.isidentifier()):
            aliased = self.at_once(_part(value, "value"), value)
            return partial(value.__class__, type_params=parameters), (name, aliased), None
        self._of_aliases |= {id(one): (value, place) for place, one in enumerate(parameters)}
        listed = f"[{', '.join(self._parameter(one, namespace, value) for one in parameters)}]" if parameters else ""
        statement = f"type {name}{listed} = {self._put(value, 'value', namespace, value)}"
        return operator.getitem, (_executed(statement, namespace), name), None

    def _parameter(self, parameter: Any, namespace: dict[str, Any], definition: object) -> str:
        """Returns a type parameter as a `type` statement has it, and puts its parts into the namespace."""
        text = _TYPE_PARAMETERS[type(parameter)] + str(parameter.__name__)
        for part, syntax in _SYNTAX.items():
            if annotation_values.is_compiled(getattr(parameter, f"evaluate_{part}", None)):
                text += syntax.format(self._put(parameter, part, namespace, definition))
        return text

    def _put(self, owner: Any, part: str, namespace: dict[str, Any], definition: object) -> str:
        """Puts a part of an alias or a type parameter into the namespace, and returns its name there."""
        evaluate = getattr(owner, f"evaluate_{part}", None)
        holder = self._split(namespace, evaluate, lambda: {ALONE: getattr(owner, f"__{part}__")})
        name, value = f"__{part}_of_{owner.__name__}__", holder.given.get(ALONE, NOT_SENT)
        if holder.withheld:
            self._holders.append(_Holder(namespace, {}, {name: holder.withheld[ALONE]}, [], definition))
            if name in value:  # The source of a copy is the statement above.
                value = text_of(holder.withheld[ALONE])
        if holder.withheld or (type(value) is str and value == _texts_of(evaluate).get(ALONE)):
            value = ForwardRef(value, module=getattr(evaluate, "__globals__", {}).get("__name__"))
        namespace[name] = (value,) if part == "constraints" and type(value) is not tuple else value
        return name

    def _reduce_evaluated_parameter(self, parameter: Any) -> Reduction:
        """Returns the reduction of a type parameter as a call of its class makes it."""
        variances = ("covariant", "contravariant", "infer_variance")
        options: dict[str, object] = {name: True for name in variances if getattr(parameter, f"__{name}__", False)}
        if (bound := _part(parameter, "bound")) not in (None, NoneType):
            options["bound"] = self.at_once(bound, parameter)
        if hasattr(parameter, "has_default") and parameter.has_default():
            options["default"] = self.at_once(_part(parameter, "default"), parameter)
        constraints = [self.at_once(one, parameter) for one in _part(parameter, "constraints") or ()]
        make = partial(parameter.__class__, **options)
        return make, (parameter.__name__, *constraints), {"__module__": parameter.__module__}


def package_of(leaf: Any) -> str:
    """Returns the top package of a module, or of a definition that can be imported; empty for anything else."""
    if type(leaf) is ModuleType:
        return leaf.__name__.partition(".")[0]
    if issubclass(type(leaf), type) and leaf.__module__ == "__main__":
        return ""
    is_named = annotation_values.is_definition(leaf) or type(leaf) in (BuiltinFunctionType, standard_objects.SENTINEL)
    return str(leaf.__module__).partition(".")[0] if is_named and standard_objects.is_importable(leaf) else ""


def _texts_of(evaluate: Any) -> dict[str, str]:
    """Returns the annotations as they were written, if that is known."""
    if type(evaluate) is SentAnnotations:
        return {name: text for name, text in evaluate.given.items() if type(text) is str}
    return annotation_values.source_texts(evaluate.__code__) if annotation_values.is_compiled(evaluate) else {}


def _own_attribute(cls: type, name: str) -> Any:
    """Returns the annotations of a class, without those of a base or of its metaclass, and without adding any."""
    if annotate_of(cls) is not None and name not in vars(cls):
        return vars(type)[name].__get__(cls)
    stored = vars(cls).get(name, vars(cls).get("__annotations_cache__"))
    return stored if isinstance(stored, dict) else {}  # A metaclass has a descriptor there.


def _part(owner: Any, part: str) -> Any:
    try:
        return getattr(owner, f"__{part}__", None)
    except Exception:  # Python 3.12 and 3.13 evaluate it on demand, but cannot give its text.
        return () if part == "constraints" else ForwardRef(NOT_SENT)


def _executed(statement: str, namespace: dict[str, Any]) -> Applied:
    """Returns what is unpickled as the namespace, after the statement has run in it."""
    return Applied(operator.getitem, [Applied(exec, statement, namespace), namespace], -1)
