"""Notices that a function or class which a function of a notebook uses was defined again."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from types import CodeType, FunctionType
from typing import Any

#: By global name.
Definitions = dict[str, weakref.ref[Any]]


def used_by(function: FunctionType) -> Definitions:
    """Returns the functions and classes among its globals that a function of the script uses, also indirectly."""
    namespace = function.__globals__
    found: Definitions = {}
    pending: list[Any] = [function]
    while pending:
        user = pending.pop()
        if user.__module__ != "__main__":
            continue
        for name in {name for code in _code_of(user) for name in _names(code)} - found.keys():
            if isinstance(value := namespace.get(name), FunctionType | type):
                found[name] = weakref.ref(value)
                pending.append(value)
    return found


def are_current(definitions: Definitions, function: FunctionType) -> bool:
    """Returns whether the function would still find the same."""
    return all(function.__globals__.get(name) is known() for name, known in definitions.items())


def _code_of(user: FunctionType | type) -> Iterator[CodeType]:
    members = [each for base in user.__mro__ for each in vars(base).values()] if isinstance(user, type) else [user]
    for member in members:
        if isinstance(member, FunctionType | staticmethod | classmethod | property):
            inner = getattr(member, "__wrapped__", None) or getattr(member, "fget", None)
            yield from (each.__code__ for each in (member, inner) if isinstance(each, FunctionType))


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)
