"""Reads annotations without failing and without resolving a lazy import, and gives their texts.

Since Python 3.14 the compiler turns annotations into a function that evaluates them on demand. The value of a `type`
statement and the bound of a type parameter have such a function too.
"""

from __future__ import annotations

import dataclasses
import re
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from types import CellType, CodeType, FunctionType, NoneType
from typing import Annotated, Any, ForwardRef, Literal, get_args, get_origin

from depalma.shipping import code_scan, lazy_imports
from depalma.shipping.rebuilding import AnnotationText

if sys.version_info >= (3, 14):
    import annotationlib

#: The key under which a function that evaluates a single expression has its value and its text.
ALONE = ""
#: Stands for data in a text. Nothing defines this name, so evaluating the text fails and gives no other type.
NOT_SENT = "not_sent"
_NAME = re.compile(r"(?<![\w.])\w+")
_NUMBERS = (NoneType, type(...), bool, int, float)


def is_compiled(evaluate: object) -> bool:
    """Returns whether this is a function that the compiler has made of annotations."""
    return type(evaluate) is FunctionType and code_scan.is_of_annotations(evaluate.__code__)


def evaluated(evaluate: Any, read: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Returns the annotations, with texts for those that cannot be evaluated, or that name a lazy import.

    `evaluate` is the function that computes them, if there is one. `read` gets them in the usual way.
    """
    if type(evaluate) is FunctionType and "as_sent" in vars(evaluate):
        return dict(evaluate.as_sent)  # type: ignore[attr-defined]
    has_source = is_compiled(evaluate)
    names = _names(evaluate.__code__) if has_source else ()
    named = {name: evaluate.__globals__[name] for name in names if name in evaluate.__globals__}
    if not any(map(lazy_imports.is_lazy, named.values())) and (whole := _attempt(read)) is not None:
        return whole
    texts = source_texts(evaluate)
    if has_source:
        eager = {name: value for name, value in named.items() if not lazy_imports.is_lazy(value)}
        evaluate = FunctionType(evaluate.__code__, eager, closure=evaluate.__closure__)
    values = _attempt(lambda: _call(evaluate, annotationlib.Format.FORWARDREF))
    if values is None:
        return dict(texts)
    return values | {name: texts[name] for name in values if name in texts and _has_unresolved(values[name])}


def _attempt(read: Callable[[], dict[str, Any]]) -> dict[str, Any] | None:
    try:
        return read()
    except Exception:  # An annotation is any expression.
        return None


@lru_cache(maxsize=1024)
def _names(code: CodeType) -> tuple[str, ...]:
    return tuple(name for part in code_scan.nested_code(code) for name in part.co_names)


def source_texts(evaluate: Any) -> dict[str, str]:
    """Returns the annotations that a function computes as they were written; none unless the compiler has made it."""
    return _texts_in(evaluate.__code__) if is_compiled(evaluate) else {}


@lru_cache(maxsize=1024)
def _texts_in(code: CodeType) -> dict[str, str]:
    # `annotationlib` first tries a real evaluation, which finds no name here.
    blind = FunctionType(code, {"__builtins__": {}}, closure=tuple(CellType() for _ in code.co_freevars))
    texts = _attempt(lambda: _call(blind, annotationlib.Format.STRING)) or {}
    return {name: AnnotationText(text) for name, text in texts.items()}


def _call(evaluate: Any, form: annotationlib.Format) -> dict[str, Any]:
    if is_compiled(evaluate) and evaluate.__code__.co_name != "__annotate__":
        return {ALONE: annotationlib.call_evaluate_function(evaluate, form)}
    return annotationlib.call_annotate_function(evaluate, form)


def _has_unresolved(annotation: object) -> bool:
    """Returns whether a part of an annotation stands for a name that the evaluation did not find."""
    if type(annotation) is ForwardRef:
        return getattr(annotation, "__globals__", None) is not None
    return any(map(_has_unresolved, _parts(annotation)))


def _parts(annotation: Any) -> tuple[object, ...]:
    kind = type(annotation)
    if kind is list or kind is tuple:
        return tuple(annotation)
    if kind is dataclasses.InitVar:
        return kind, annotation.type
    # `get_origin` would ask any other object for its `__class__`, which a proxy computes.
    if kind.__module__ not in ("typing", "types", "collections.abc") or (origin := get_origin(annotation)) is None:
        return ()
    if origin is Annotated:
        return origin, annotation.__origin__, *annotation.__metadata__
    return () if origin is annotation else (origin, *get_args(annotation))


def text_of(annotation: Any) -> str:
    """Returns a text for an annotation whose source is not known. Unlike its `repr`, it has no data and no address."""
    if type(annotation) is ForwardRef:
        found = getattr(annotation, "__extra_names__", None) or {}  # what the evaluation did find, by made-up names
        return _NAME.sub(
            lambda word: text_of(found[word[0]]) if word[0] in found else word[0], annotation.__forward_arg__
        )
    if type(annotation) in _NUMBERS:
        return "..." if annotation is ... else repr(annotation)
    if type(annotation) in (list, tuple):
        return f"[{', '.join(map(text_of, annotation))}]"
    if parts := _parts(annotation):
        origin, *arguments = parts
        if origin is Literal or not arguments:
            return text_of(origin) + (f"[{NOT_SENT}]" if arguments else "")
        return f"{text_of(origin)}[{', '.join(map(text_of, arguments))}]"
    is_named = issubclass(type(annotation), type) or type(annotation).__module__ in ("typing", "typing_extensions")
    name = getattr(annotation, "__name__", None) if is_named else None
    if annotation is NoneType or type(name) is not str or not name.isidentifier():
        return "None" if annotation is NoneType else NOT_SENT
    return name


def names_in(annotation: object) -> Iterator[str]:
    """Yields the names in the texts of an annotation, which `get_type_hints` looks up in the globals."""
    if type(annotation) in (str, AnnotationText, ForwardRef):
        yield from _NAME.findall(annotation if isinstance(annotation, str) else text_of(annotation))
    elif (parts := _parts(annotation)) and parts[0] is not Literal:
        for part in parts[:2] if parts[0] is Annotated else parts:
            yield from names_in(part)
