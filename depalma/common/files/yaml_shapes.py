"""Says where a parsed YAML document differs from a struct, in the words of the file and with what is allowed there."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import msgspec
from msgspec.structs import fields

_NAMES = {str: "a text", int: "a whole number", float: "a number", bool: "true or false", NoneType: "null"}


def mismatches(value: object, shape: Any, where: str, meant: Mapping[str, tuple[str, ...]]) -> Iterator[str]:
    """Yields a message for each unknown or missing key, and for each value of a wrong type.

    `where` is the place of the value, and empty for the whole file. `meant` has the right keys for usual wrong ones.
    """
    try:
        msgspec.convert(value, shape)
        return
    except msgspec.ValidationError:
        pass
    inner = get_args(shape)
    if _is_struct(shape) and isinstance(value, dict):
        yield from _of_keys(value, shape, where, meant)
    elif get_origin(shape) is tuple and inner[-1] is ... and isinstance(value, list):
        for place, one in enumerate(value):
            yield from mismatches(one, inner[0], f"{where}[{place}]", meant)
    elif get_origin(shape) is dict and isinstance(value, dict):
        for key, one in value.items():
            yield from mismatches(one, inner[1], f"{where}.{key}", meant)
    else:
        given = "nothing" if value is None else f"{value!r:.80}"
        yield f"{where and where + ': '}{given} given; allowed: {_form(shape)}"


def _of_keys(value: dict[str, Any], shape: Any, where: str, meant: Mapping[str, tuple[str, ...]]) -> Iterator[str]:
    """Yields the mismatches of a mapping with a struct. Unknown keys come first, as one may be a missing one."""
    known, prefix = {field.name: field for field in fields(shape)}, where and where + "."
    for key in value:
        if key not in known:
            yield f"{prefix}{key}: unknown key; {_advice(key, shape, meant)}"
    for key, field in known.items():
        if key in value:
            yield from mismatches(value[key], field.type, prefix + key, meant)
        elif field.required:
            yield f"{prefix}{key}: this key is required; give {_form(field.type)}"


def _advice(key: str, shape: Any, meant: Mapping[str, tuple[str, ...]]) -> str:
    """Returns the key that may be meant, or the place of one that is indented too little, or else all keys."""
    known = shape.__struct_fields__
    for field in fields(shape):
        if _is_struct(field.type) and key in field.type.__struct_fields__:
            return f"it belongs under {field.name}"
    near = [one for one in meant.get(key, ()) if one in known] or get_close_matches(key.lower(), known, 1, 0.7)
    return f"did you mean {near[0]}?" if near else f"allowed: {', '.join(known)}"


def _form(shape: Any) -> str:
    """Describes how a value of a type is written."""
    inner = get_args(shape)
    if _is_struct(shape):
        keys = [field.name for field in fields(shape) if field.required] or shape.__struct_fields__[:1]
        return f"a mapping such as {{{', '.join(f'{key}: …' for key in keys)}}}"
    if get_origin(shape) in (Union, UnionType):
        return ", or ".join(map(_form, inner))
    if get_origin(shape) is tuple:
        return f"a list{'' if inner[-1] is ... else f' of {len(inner)}'} in [ ], each entry {_form(inner[0])}"
    if get_origin(shape) is dict:
        return f"a mapping such as {{NAME: VALUE}}, each value {_form(inner[1])}"
    return _NAMES[shape]


def _is_struct(shape: object) -> bool:
    return hasattr(shape, "__struct_fields__")
