"""Names that look the same are the same: `grün` has one code for its `ü`, or two if a Mac wrote it. [pure]

Names are normalised (NFC) before they enter the log. The state itself compares them as they are, so that it does not
depend on a Python's tables of Unicode. What release 0.1 stored otherwise: see upgrades/stored_names.py.
"""

from __future__ import annotations

import unicodedata
from functools import cache
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace

T = TypeVar("T")
#: Fields of requests and of YAML files that hold names, or structs with names. Commands and paths are no names.
_FIELDS = frozenset({
    "name", "user", "users", "by", "tags", "labels", "prefer", "limits", "output_keep_tag_days",
    "job", "jobs", "hosts", "settings", "current", "contexts",
})  # fmt: skip


def normalised(name: str) -> str:
    """Returns the form in which a name is stored and compared."""
    return unicodedata.normalize("NFC", name)


def spellings(name: str) -> tuple[str, ...]:
    """Returns the Unicode forms under which a name may be stored, since release 0.1 did not normalise names."""
    return tuple(dict.fromkeys((normalised(name), unicodedata.normalize("NFD", name), name)))


def with_normalised_names(value: T) -> T:
    """Returns a struct whose fields with names are in Unicode NFC; the same object if nothing has to change."""
    if not isinstance(value, Struct):
        return value
    changes = {}
    for field in _fields_with_names(value.__struct_fields__):
        given = getattr(value, field)
        if given and (found := _normalised(given)) != given:
            changes[field] = found
    return replace(value, **changes) if changes else value


@cache
def _fields_with_names(fields: tuple[str, ...]) -> frozenset[str]:
    """Returns those of a struct's fields that hold names and so have to be normalised."""
    return _FIELDS.intersection(fields)


def _normalised(value: Any) -> Any:
    """Normalises all texts in a value, through lists, dictionaries and the name fields of structs."""
    if isinstance(value, str):
        return normalised(value)
    if isinstance(value, tuple | list):
        return type(value)(map(_normalised, value))
    if isinstance(value, dict):
        return {_normalised(key): _normalised(inner) for key, inner in value.items()}
    return with_normalised_names(value)
