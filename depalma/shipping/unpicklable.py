"""Finds the part of a value that cannot be pickled, for a message that names it."""

from __future__ import annotations

import types
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import islice, product
from typing import NamedTuple

from depalma.shipping.annotation_parts import FIELDS, fields_of
from depalma.shipping.class_parts import attributes_of
from depalma.shipping.code_scan import facts_of
from depalma.shipping.pickling import FutureArgument
from depalma.shipping.standard_objects import PER_PROCESS

_DEPTH = 12
_PARTS = 10_000


class Part(NamedTuple):
    """A value within another."""

    path: str
    value: object
    #: It is a global or an attribute of a class, which a process that imports the code would make for itself.
    belongs_to_code: bool = False

    @property
    def is_future(self) -> bool:
        """Whether the value is a future, of Depalma or of another executor."""
        return isinstance(self.value, Future | FutureArgument)

    def __str__(self) -> str:
        """Returns words like `config['db'].lock is a _thread.lock`."""
        kind = type(self.value)
        type_name = f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins.")
        return f"{self.path} is a {type_name}"


def culprit(name: str, value: object, dumps: Callable[[object], object]) -> Part:
    """Returns the innermost part of a value that `dumps` refuses."""
    seen = {id(value)}
    classes: list[Part] = []  # refused, though none of their parts is to blame

    def search(outer: Part, depth: int) -> Part | None:
        if outer.is_future:  # naming the lock within a future would help nobody
            return outer
        leads_back = False
        for part in islice(_parts(outer.path, outer.value), _PARTS if depth < _DEPTH else 0):
            is_made_anew = part.belongs_to_code and type(part.value) in PER_PROCESS
            if is_made_anew or not refuses(dumps, part.value):
                continue
            if id(part.value) not in seen:
                seen.add(id(part.value))
                found = search(part._replace(belongs_to_code=outer.belongs_to_code or part.belongs_to_code), depth + 1)
                if found is not None:
                    return found
            # A method that names its class is refused with the class, but is not the reason.
            leads_back = True
        if isinstance(outer.value, type):
            outer = outer._replace(belongs_to_code=True)
            classes.append(outer)
        return None if leads_back else outer

    whole = Part(name, value)
    return search(whole, 0) or next(iter(classes), whole)


def refuses(dumps: Callable[[object], object], value: object) -> bool:
    """Returns whether the value cannot be pickled."""
    try:
        dumps(value)
    except Exception:
        return True
    return False


def _parts(name: str, value: object) -> Iterator[Part]:
    """Yields the parts that pickling a value would reach next, each with a path for the error message."""
    if isinstance(value, dict):
        yield from (Part(f"{name}[{key!r:.40}]", part) for key, part in value.items())
    elif isinstance(value, list | tuple):
        yield from (Part(f"{name}[{index}]", part) for index, part in enumerate(value))
    elif isinstance(value, types.MethodType):
        yield Part(f"{name}: self", value.__self__)
    elif isinstance(value, partial):
        yield from (Part(f"{name}.{part}", getattr(value, part)) for part in ("func", "args", "keywords"))
    elif isinstance(value, classmethod | staticmethod):
        yield Part(name, value.__func__)
    elif isinstance(value, property):
        yield from (Part(name, accessor) for accessor in (value.fget, value.fset, value.fdel))
    elif isinstance(value, types.FunctionType):
        yield from _parts_of_function(name, value)
    elif isinstance(value, type):
        yield from (Part(f"{name}: its base {base.__name__}", base) for base in value.__bases__)
        for attribute, part in attributes_of(value).items():
            if attribute in FIELDS:  # Their types are annotations, which are never to blame.
                for field, slot in product(fields_of(value), ("default", "default_factory", "metadata")):
                    yield Part(f"{name}.{field.name}: its {slot}", getattr(field, slot, None), belongs_to_code=True)
            else:
                yield Part(f"{name}.{attribute}", part, belongs_to_code=True)
    else:
        yield Part(f"{name}: its class {type(value).__name__}", type(value))
        yield from (Part(f"{name}.{attribute}", part) for attribute, part in getattr(value, "__dict__", {}).items())


def _parts_of_function(name: str, function: types.FunctionType) -> Iterator[Part]:
    """Yields the closure variables, the globals and the defaults that are pickled with a function."""
    is_top_level = "<" not in function.__qualname__  # then its variables are those of a decorator
    for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            yield Part(f"{name}: its variable {variable}", cell.cell_contents, belongs_to_code=is_top_level)
    facts = facts_of(function.__code__)
    for variable in (*facts.named_globals, *facts.hidden_globals):
        if variable in function.__globals__:
            yield Part(f"{name}: the global {variable}", function.__globals__[variable], belongs_to_code=True)
    yield Part(f"{name}: its defaults", function.__defaults__, belongs_to_code=is_top_level)
