"""Finds the part of a value that cannot be pickled, for a message that names it."""

from __future__ import annotations

import types
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

_DEPTH = 12
_PARTS = 10_000


def culprit(name: str, value: object, dumps: Callable[[object], object]) -> str:
    """Returns words like `config['db'].lock is a _thread.lock` for a value that `dumps` refuses."""
    seen = {id(value)}
    for _ in range(_DEPTH):
        parts = islice(_parts(name, value), _PARTS)
        inner = next((part for part in parts if id(part[1]) not in seen and refuses(dumps, part[1])), None)
        if inner is None:
            break
        name, value = inner
        seen.add(id(value))
    kind = type(value)
    return f"{name} is a {f'{kind.__module__}.{kind.__qualname__}'.removeprefix('builtins.')}"


def refuses(dumps: Callable[[object], object], value: object) -> bool:
    """Returns whether the value cannot be pickled."""
    try:
        dumps(value)
    except Exception:
        return True
    return False


def _parts(name: str, value: object) -> Iterator[tuple[str, object]]:
    if isinstance(value, dict):
        yield from ((f"{name}[{key!r:.40}]", part) for key, part in value.items())
    elif isinstance(value, list | tuple):
        yield from ((f"{name}[{index}]", part) for index, part in enumerate(value))
    elif isinstance(value, types.MethodType):
        yield f"{name}: self", value.__self__
    elif isinstance(value, partial):
        yield from ((f"{name}.{part}", getattr(value, part)) for part in ("func", "args", "keywords"))
    elif isinstance(value, types.FunctionType):
        for variable, cell in zip(value.__code__.co_freevars, value.__closure__ or (), strict=True):
            with suppress(ValueError):  # not assigned yet
                yield f"{name}: its variable {variable}", cell.cell_contents
        for variable in _names_in(value.__code__):
            if variable in value.__globals__:
                yield f"{name}: the global {variable}", value.__globals__[variable]
        yield f"{name}: its defaults", value.__defaults__
    else:
        yield from ((f"{name}.{attribute}", part) for attribute, part in getattr(value, "__dict__", {}).items())


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _names_in(constant)
