#!/usr/bin/env python3
"""Writes depalma/client/routes/json_types.pyi from the types of the answers in the masters' route table."""

from __future__ import annotations

import keyword
from pathlib import Path

from msgspec import inspect

from depalma.master.web.app import ROUTES

MODULE = Path(__file__).parents[1] / "depalma" / "client" / "routes" / "json_types.pyi"
HEAD = '''"""The answers of the masters as decoded JSON, for mypy. `bin/make_json_types.py` writes this file.

`JobViewJson` is `JobView` as it travels, and that class explains the fields. Every key is optional, because some
views omit their defaults. This is a stub, so import from it under `TYPE_CHECKING` only.
"""

from typing import Any, TypedDict
'''
PLAIN: dict[type[inspect.Type], str] = {
    inspect.AnyType: "Any",
    inspect.RawType: "Any",
    inspect.NoneType: "None",
    inspect.BoolType: "bool",
    inspect.IntType: "int",
    inspect.FloatType: "float",
    inspect.StrType: "str",
    inspect.BytesType: "str",  # in Base64
}


def name_of(struct: inspect.StructType) -> str:
    return f"{struct.cls.__name__}Json"


def annotation(kind: inspect.Type, structs: dict[str, inspect.StructType]) -> str:
    """Returns the annotation for a type as JSON, and adds the structs within it to `structs`."""
    match kind:
        case inspect.Metadata():
            return annotation(kind.type, structs)
        case inspect.LiteralType():  # A newer master may know further words.
            return " | ".join(dict.fromkeys(type(value).__name__ for value in kind.values))
        case inspect.UnionType():
            return " | ".join(dict.fromkeys(annotation(one, structs) for one in kind.types))
        case inspect.CollectionType():
            return f"list[{annotation(kind.item_type, structs)}]"
        case inspect.DictType():
            return f"dict[str, {annotation(kind.value_type, structs)}]"
        case inspect.TupleType() | inspect.NamedTupleType() | inspect.StructType(array_like=True):
            return "list[Any]"
        case inspect.StructType():
            if name_of(kind) not in structs:
                structs[name_of(kind)] = kind
                for field in kind.fields:
                    annotation(field.type, structs)
            assert structs[name_of(kind)].cls is kind.cls, f"two structs are called {kind.cls.__name__}"
            return name_of(kind)
    return PLAIN[type(kind)]


def definition(struct: inspect.StructType, structs: dict[str, inspect.StructType]) -> str:
    name = name_of(struct)
    fields = {field.encode_name: annotation(field.type, structs) for field in struct.fields}
    if any(map(keyword.iskeyword, fields)):  # A class statement cannot have a field such as `from`.
        lines = "".join(f'        "{key}": "{kind}",\n' for key, kind in fields.items())
        return f'{name} = TypedDict(\n    "{name}",\n    {{\n{lines}    }},\n    total=False,\n)\n'
    lines = "".join(f"    {key}: {kind}\n" for key, kind in fields.items())
    return f"class {name}(TypedDict, total=False):" + (f"\n{lines}" if lines else " ...\n")


def module() -> str:
    """Returns the module as it should be."""
    structs: dict[str, inspect.StructType] = {}
    for route in ROUTES:
        if route.returns is not None and not route.path.startswith(("/internal/", "/v1/agent/")):
            annotation(inspect.type_info(route.returns), structs)
    return HEAD + "".join(f"\n{definition(struct, structs)}" for _, struct in sorted(structs.items()))


if __name__ == "__main__":
    MODULE.write_text(module())
