"""Reads from compiled functions what cloudpickle does not look for: their source, and globals that they use unseen."""

from __future__ import annotations

import dis
import linecache
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from types import CodeType
from typing import ForwardRef, Literal, NamedTuple, get_args, get_origin

from depalma.shipping import installed
from depalma.shipping.rebuilding import Source

_GLOBAL_OPERATIONS = ("LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL")


class CodeFacts(NamedTuple):
    """What a function does, with the functions and classes that are defined inside it."""

    named_globals: tuple[str, ...]  #: those that it reads, assigns or deletes, which includes the built-ins
    hidden_globals: tuple[str, ...]  #: names that the body of a class reads, or that may be looked up in `globals()`
    lists_subclasses: bool
    reads_annotations: bool


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yields the code, and that of everything which is defined inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


@lru_cache(maxsize=1024)
def facts_of(code: CodeType) -> CodeFacts:
    """Scans a function's bytecode for globals that cloudpickle would miss, and for uses of subclasses and
    annotations."""
    parts = list(nested_code(code))
    names = {name for part in parts for name in part.co_names}
    hidden = [
        instruction.argval
        for part in parts[1:]
        for instruction in dis.get_instructions(part)
        if instruction.opname in ("LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")
    ]
    named = (each.argval for part in parts for each in dis.get_instructions(part) if each.opname in _GLOBAL_OPERATIONS)
    if "globals" in names:
        hidden += [constant for part in parts for constant in part.co_consts if isinstance(constant, str)]
    return CodeFacts(
        named_globals=tuple(dict.fromkeys(named)),
        hidden_globals=tuple(name for name in hidden if not name.startswith("__")),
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


def names_in_annotations(annotations: Iterable[object]) -> Iterator[str]:
    """Yields the names in annotations that are strings or forward references, which `get_type_hints` looks up in the
    globals.
    """
    for annotation in annotations:
        if isinstance(annotation, ForwardRef):
            annotation = annotation.__forward_arg__
        if isinstance(annotation, str):
            yield from re.findall(r"(?<![\w.])\w+", annotation)
        elif isinstance(annotation, list):  # the parameters of a `Callable`
            yield from names_in_annotations(annotation)
        elif get_origin(annotation) is not Literal:
            yield from names_in_annotations(get_args(annotation))
