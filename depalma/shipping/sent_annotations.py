"""Gives the functions and classes of a pickle the annotations that stand at its end (see `annotation_parts.py`).

A worker keeps its definitions from call to call, and one call may have a text where another has the value. So a value
replaces its text, and never the reverse. The caller's own definitions have no such texts, so results leave them alone.
"""

from __future__ import annotations

import sys
from types import FunctionType
from typing import Any

from depalma.shipping import class_building, script

#: In these attributes of a class, dataclasses and attrs keep a second copy of each annotation.
FIELDS = ("__dataclass_fields__", "__attrs_attrs__")
_HAS_ANNOTATE = sys.version_info >= (3, 14)
_VALUE_WITH_FAKE_GLOBALS, _STRING = 2, 4  # of `annotationlib.Format`


class SentAnnotations:
    """The `__annotate__` of a copy. `functools.wraps`, `singledispatch` and `TypedDict` look for nothing else."""

    def __init__(self, given: dict[str, Any], sources: list[str]) -> None:
        self.given = given
        self.values = dict(given)
        self.sources = sources  #: the names of the texts that can be evaluated in the script's globals

    def pending(self) -> list[str]:
        """Returns the names of the `sources` whose values have not come."""
        return [name for name in self.sources if self.values[name] is self.given[name]]

    def __call__(self, form: int, /) -> dict[str, Any]:
        """Returns the annotations. A text is evaluated now if the worker has what it names, such as a lazy import."""
        if form == _VALUE_WITH_FAKE_GLOBALS:
            raise NotImplementedError
        if form == _STRING:
            import annotationlib

            return annotationlib.annotations_to_string(self.given)
        values = dict(self.values)
        for name in self.pending() if script.is_in_worker() else ():
            try:
                values[name] = eval(values[name], script.main)
            except Exception:
                values[name] = self.given[name]  # What cannot be resolved stays its text.
        return values


def annotate_of(target: Any) -> Any:
    """Returns the function that computes the annotations of a function or class; None if they are stored."""
    if not isinstance(target, type):
        return getattr(target, "__annotate__", None)
    return vars(target).get("__annotate__", vars(target).get("__annotate_func__"))


def fields_of(cls: type, attribute: str) -> list[Any]:
    """Returns the fields that a class has in one of its `FIELDS`."""
    fields = vars(cls).get(attribute, ())
    return [one for one in (fields.values() if isinstance(fields, dict) else fields) if hasattr(one, "type")]


def complete(target: Any, given: dict[str, Any], values: dict[str, Any], sources: list[str], *, is_call: bool) -> None:
    """Replaces the texts in `given`, with which the target was written, by the values that have followed.

    The target is a function, a class, an `__annotate__`, the namespace of a `type` statement, or a class with the name
    of one of its `FIELDS`.
    """
    if type(target) is dict:
        target.update(values)
    elif type(target) is tuple:
        for field in fields_of(*target):
            if field.name in values and _is_text(field.type, given[field.name]):
                object.__setattr__(field, "type", values[field.name])
    elif type(target) is SentAnnotations:
        target.sources = sources
        target.values |= values
    elif isinstance(target, FunctionType | type):
        _complete_definition(target, given, values, sources, is_call)


def _complete_definition(
    target: Any, given: dict[str, Any], values: dict[str, Any], sources: list[str], is_call: bool
) -> None:
    annotate = annotate_of(target)
    if type(annotate) is SentAnnotations:
        if is_call and annotate.given != given:  # The caller has defined it again, and changed only the annotations.
            annotate = SentAnnotations(given, sources)
        held = annotate.values
    elif annotate is not None:
        return
    elif (held := _stored_annotations(target)) is given and _HAS_ANNOTATE:
        annotate = SentAnnotations(given, sources)
        held = annotate.values
    texts = {name: given[name] for name in values}
    held.update({name: value for name, value in values.items() if _is_text(held.get(name), texts[name])})
    # Setting it also drops the annotations that Python has cached.
    if annotate is not None and isinstance(target, type):
        class_building.set_attributes(target, {"__annotate__": annotate}, in_place=True)
    elif annotate is not None:
        target.__annotate__ = annotate


def _stored_annotations(target: Any) -> Any:
    if isinstance(target, type):
        return vars(target).get("__annotations__", vars(target).get("__annotations_cache__", {}))
    return target.__annotations__


def _is_text(held: object, text: str) -> bool:
    return type(held) is str and held == text
