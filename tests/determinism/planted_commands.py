"""Makes commands that have a given character in one text field. The fields are found from the types of the commands."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Any

from msgspec import inspect
from msgspec.structs import replace

from depalma.master.state import commands as c
from depalma.model import Dependency, JobSpec
from depalma.model.software.images import Image, Layer, PlatformImage
from tests.unit.state.conftest import Bench, Fuzzer
from tests.unit.state.kind_examples import ACCEPTED, DIGEST, SPEC, TREE, set_stage

#: The path of a text in a command, the text, and a function that returns the whole value with another text there.
TextField = tuple[str, str, Callable[[str], Any]]

_LAYER = Layer(f"sha256:{DIGEST}", 1)
#: Valid values for what the examples leave out, so that no other refusal comes before the planted text is read.
_STRUCTS = {
    Image: Image("tool.tar", _LAYER.digest, (PlatformImage("x86_64", (_LAYER,)),)),
    Dependency: Dependency(4),
    JobSpec: SPEC,
    type(TREE): TREE,
}
#: Valid texts for fields that have a syntax, by the name of the field.
_TEXTS = {"labels": "ram>1", "prefer": "ram>1", "python": "3.11", "gpu_model": "a100", "warn_signal": "USR1"}

_type_info = cache(inspect.type_info)


def _sample(kind: inspect.Type) -> Any:
    match kind:
        case inspect.StructType() if kind.cls in _STRUCTS:
            return _STRUCTS[kind.cls]
        case inspect.StructType():
            return kind.cls(**{field.name: _sample(field.type) for field in kind.fields if field.required})
        case inspect.TupleType():
            return tuple(map(_sample, kind.item_types))
        case inspect.UnionType():
            return _sample(kind.types[0])
        case inspect.LiteralType():
            return kind.values[0]
    plain = {
        inspect.StrType: "a1", inspect.IntType: 1, inspect.FloatType: 1.0, inspect.BoolType: False,
        inspect.BytesType: b"", inspect.NoneType: None, inspect.VarTupleType: (), inspect.DictType: {},
    }  # fmt: skip
    return plain[type(kind)]  # A new kind of type fails here, so that its texts are not skipped.


def _parts(kind: inspect.Type, value: Any) -> Iterator[tuple[str, inspect.Type, Any, Callable[[Any], Any]]]:
    """Yields name, type, value and setter of each direct part. Of a collection only the first item is a part."""
    match kind:
        case inspect.UnionType():
            for member in kind.types:
                yield "", member, value if type(value) is type(_sample(member)) else None, lambda new: new
        case inspect.StructType():
            for field in kind.fields:
                name = field.name
                yield f".{name}", field.type, getattr(value, name), lambda new, name=name: replace(value, **{name: new})
        case inspect.TupleType():
            for at, item in enumerate(kind.item_types):
                yield f".{at}", item, value[at], lambda new, at=at: (*value[:at], new, *value[at + 1 :])
        case inspect.VarTupleType():
            yield "", kind.item_type, value[0] if value else None, lambda new: (new, *value[1:])
        case inspect.DictType():
            key, item = next(iter(value.items()), (_sample(kind.key_type), _sample(kind.value_type)))
            yield ".key", kind.key_type, key, lambda new: value | {new: item}
            yield ".value", kind.value_type, item, lambda new: value | {key: new}
        case _:
            _sample(kind)


def _text_fields(kind: inspect.Type, value: Any, path: str) -> Iterator[TextField]:
    if isinstance(kind, inspect.StrType):
        yield path, value or _TEXTS.get(path.rpartition(".")[2], "a1"), lambda text: text
        return
    for name, part_kind, part, with_part in _parts(kind, _sample(kind) if value is None else value):
        for inner_path, text, with_text in _text_fields(part_kind, part, path + name):
            yield inner_path, text, lambda new, outer=with_part, inner=with_text: outer(inner(new))


def text_fields(command: c.AnyLogCommand) -> list[TextField]:
    """Returns all text fields that a command of this kind can have, also in parts that this one lacks."""
    return list(_text_fields(_type_info(type(command)), command, type(command).__name__))


def _with_character(text: str, character: str, rng: random.Random) -> str:
    at = rng.choice([len(text) - 1, rng.randrange(len(text))])
    return text[:at] + character + text[at + 1 :]


def new_stage() -> Bench:
    """Returns the cluster in which all examples are accepted."""
    stage = Bench()
    set_stage(stage)
    return stage


def planted_examples(
    stage: Bench, characters: Sequence[str], rng: random.Random
) -> Iterator[tuple[str, c.AnyLogCommand]]:
    """Yields paths and commands: each character in each text field of each kind, both alone and in a valid text."""
    for make in ACCEPTED.values():
        for path, text, with_text in text_fields(make(stage)):
            for character in characters:
                yield path, with_text(character)
                yield path, with_text(_with_character(text, character, rng))


def planted_history(stage: Bench, characters: Sequence[str], rng: random.Random, length: int) -> list[c.AnyLogCommand]:
    """Returns random commands that follow each other, so that later ones meet the texts that earlier ones stored."""
    bench = stage.replayed()
    fuzzer, history = Fuzzer(bench, rng), []
    for _ in range(length):
        command = fuzzer.step()
        if rng.random() < 0.3 and (fields := text_fields(command)):
            _, text, with_text = rng.choice(fields)
            command = with_text(_with_character(text, rng.choice(characters), rng))
        bench.machine.apply(c.encode(command), 0)
        history.append(command)
    return history
