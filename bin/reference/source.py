"""Reads from the source what Python does not keep: signatures as they are written, and the comments of fields."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import cache
from itertools import zip_longest
from pathlib import Path
from typing import Any, NamedTuple

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Field(NamedTuple):
    """An attribute of a class or of its instances."""

    name: str
    annotation: str
    text: str  #: its `#:` comment, or the string below it


@cache
def _source(module: str) -> tuple[ast.Module, list[str]]:
    text = Path(inspect.getfile(sys.modules[module])).read_text(encoding="utf-8")
    return ast.parse(text), text.splitlines()


def definition(thing: Any) -> Any:
    """Returns the statement that defines a class or a function, or None. Of overloads, that is the last one."""
    statements = reversed(_source(thing.__module__)[0].body)
    return next((each for each in statements if getattr(each, "name", None) == thing.__name__), None)


def own_classes(cls: type) -> list[type]:
    """Returns a class and its bases, the nearest first, as far as Depalma has `class` statements for them."""
    return [base for base in cls.__mro__ if base.__module__.startswith("depalma.") and definition(base)]


def methods(cls: type) -> dict[str, Function]:
    """Returns the methods and properties that the class itself defines, by name."""
    found = (each for each in definition(cls).body if isinstance(each, Function))
    return {each.name: each for each in found if not any(name.endswith(".setter") for name in decorators(each))}


def decorators(function: Function) -> list[str]:
    return [ast.unparse(each) for each in function.decorator_list]


def fields(cls: type) -> Iterator[Field]:
    """Yields the public attributes that the class itself declares, or that its `__init__` sets."""
    lines = _source(cls.__module__)[1]
    constructor = methods(cls).get("__init__")
    for body, prefix in ((definition(cls).body, ""), (constructor.body if constructor else [], "self.")):
        for statement, below in zip_longest(body, body[1:]):
            match statement:
                case ast.AnnAssign(target=target):
                    annotation = ast.unparse(statement.annotation)
                case ast.Assign(targets=[target]):
                    annotation = ""
                case _:
                    continue
            written = ast.unparse(target)
            name = written.removeprefix(prefix)
            if written.startswith(prefix) and name.isidentifier() and not name.startswith("_"):
                yield Field(name, annotation, _string(below) or _comment(statement, lines))


def _string(statement: ast.stmt | None) -> str:
    match statement:
        case ast.Expr(value=ast.Constant(value=str(text))):
            return " ".join(text.split())
    return ""


def _comment(statement: ast.stmt, lines: list[str]) -> str:
    """Returns the `#:` comments above and beside a statement."""
    first = statement.lineno - 1
    while lines[first - 1].lstrip().startswith("#:"):
        first -= 1
    return " ".join(word for line in lines[first : statement.end_lineno] for word in line.partition("#:")[2].split())
