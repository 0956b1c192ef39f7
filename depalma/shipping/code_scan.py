"""Reads from compiled functions what cloudpickle does not look for: their source, and globals that they use unseen."""

from __future__ import annotations

import dis
import linecache
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType
from typing import NamedTuple

from depalma.shipping import installed
from depalma.shipping.rebuilding import Source

_GLOBAL_OPERATIONS = ("LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL")
_CLASS_OPERATIONS = ("LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")


class CodeFacts(NamedTuple):
    """What a function does, with the functions and classes that are defined inside it."""

    named_globals: tuple[str, ...]  #: those that it reads, assigns or deletes, which includes the built-ins
    hidden_globals: tuple[str, ...]  #: names that the body of a class reads, or that may be looked up in `globals()`
    annotation_globals: tuple[str, ...]  #: those that only the annotations of inner functions and classes name
    names: frozenset[str]  #: of globals, attributes and imports
    lists_subclasses: bool
    reads_annotations: bool


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yields the code, and that of everything which is defined inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def is_of_annotations(code: CodeType) -> bool:
    """Returns whether the compiler has made this code of annotations, or of the parts of a `type` statement."""
    # An `__annotate__` that someone has written names the error which it has to raise for an unknown format.
    is_annotate = code.co_name == "__annotate__" and "NotImplementedError" not in code.co_names
    return is_annotate or code.co_varnames[:1] == (".format",)


def _running_code(code: CodeType) -> Iterator[CodeType]:
    """Yields `nested_code`, without that of annotations."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType) and not is_of_annotations(constant):
            yield from _running_code(constant)


def _operands(parts: list[CodeType], operations: tuple[str, ...]) -> list[str]:
    return [each.argval for part in parts for each in dis.get_instructions(part) if each.opname in operations]


@lru_cache(maxsize=1024)
def facts_of(code: CodeType) -> CodeFacts:
    """Scans a function's bytecode for globals that cloudpickle would miss, and for uses of subclasses and
    annotations."""
    parts = list(_running_code(code))
    names = frozenset(name for part in parts for name in part.co_names)
    texts = [constant for part in parts for constant in part.co_consts if isinstance(constant, str)]
    named = _operands(parts, _GLOBAL_OPERATIONS)
    hidden = _operands(parts[1:], _CLASS_OPERATIONS) + (texts if "globals" in names else [])
    others = [part for part in nested_code(code) if part not in parts]
    in_annotations = _operands(others, _GLOBAL_OPERATIONS + _CLASS_OPERATIONS)
    return CodeFacts(
        named_globals=tuple(dict.fromkeys(named)),
        hidden_globals=tuple(name for name in hidden if not name.startswith("__")),
        annotation_globals=tuple(name for name in dict.fromkeys(in_annotations) if name not in (*named, *hidden)),
        names=names,
        lists_subclasses="__subclasses__" in names,
        reads_annotations=not names.isdisjoint({"get_type_hints", "get_annotations"}),
    )


@lru_cache(maxsize=1024)
def source_of(code: CodeType, file: str) -> Source | None:
    """Returns the source lines of a user's function, for tracebacks in the worker.

    Code objects of two files may compare equal, so `file` is part of the cache key.
    """
    if file == "<string>" or (not file.startswith("<") and installed.is_installed(file)):
        return None
    ends = [end for part in nested_code(code) for _, end, _, _ in part.co_positions() if end]
    lines = linecache.getlines(file)[code.co_firstlineno - 1 : max(ends, default=0)]
    return (file, code.co_firstlineno, "".join(lines)) if lines else None
