"""YAML files that users write: read whole and strictly, or refused in one message that names the file.

YAML guesses a type from how a value looks: `1.10` is 1.1, `no` is false, `18:30` is 1110. Here the type that the caller
expects at a place, its *shape*, decides. What does not fit the shape is left to YAML, for the caller's check to refuse.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints, is_typeddict

import yaml

from depalma.common.files import whole_files
from depalma.errors import ConfigError
from depalma.model.text import saved_text
from depalma.model.text.quantities import Ambiguous, parse_duration, parse_size
from depalma.model.text.times import parse_moment

_TAG = "tag:yaml.org,2002:"
#: What YAML makes of values without a tag of their own.
_GUESSES = frozenset(_TAG + name for name in ("str", "int", "float", "bool", "null", "timestamp", "value", "merge"))
_DAY_S = 86_400.0
_Loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
#: Levels of lists and mappings, with aliases written out. PyYAML's C code recurses, and crashes when the stack is full.
_MAX_DEPTH = 200
#: What all aliases together may repeat. Keys count as values.
MAX_REPEATED_VALUES = 2_000_000
_MAX_REPEATED_CHARACTERS = 64_000_000
_TOO_DEEP = f"lists and mappings are nested more than {_MAX_DEPTH} deep, counting those that aliases repeat"


def load(path: Path, shape: object, most_entries: Mapping[str, int] | None = None) -> Any:
    """Parses a YAML file, reading each value as the type that `shape` expects there.

    Errors: FileNotFoundError; those of `parse`.
    """
    try:
        data = whole_files.read(path, whole_files.YAML_BYTES)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    return parse(saved_text.decode(data, path), shape, where=str(path), most_entries=most_entries)


def parse(text: str, shape: object, *, where: str, most_entries: Mapping[str, int] | None = None) -> Any:
    """Parses a YAML text into dictionaries, lists and values, reading each value as the type that `shape` expects.

    `shape` is a type made of structs, typed dictionaries, collections and unions. A `datetime` or `timedelta` in it
    is read as seconds. `most_entries` limits the mappings under keys of the top level.

    Errors: ConfigError whose message begins with `where`.
    """
    try:
        _check_limits(yaml.parse(text, Loader=_Loader), most_entries or {})
        root = yaml.compose(text, Loader=_Loader)
        return None if root is None else _value(root, shape, "")
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from error
    except (yaml.YAMLError, ValueError, RecursionError) as error:  # ValueError: a date that there is not
        raise ConfigError(f"{where}: not YAML: {_syntax_problem(error, text)}") from error


def reread(value: object, shape: object) -> Any:
    """Returns a value with its texts read as the types that `shape` expects. Errors: ValueError."""
    try:
        return parse(yaml.safe_dump(value), shape, where="")
    except (ConfigError, yaml.YAMLError) as error:
        raise ValueError(re.sub(r"^: (line [0-9]+: )?", "", str(error))) from error


def _syntax_problem(error: Exception, text: str) -> str:
    """Describes a YAML error with its line. Usual slips of pasting, such as tabs and no-break spaces, are named."""
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return " ".join(str(error).split())
    number = error.problem_mark.line
    if re.match(r" *[\t\xa0]", "".join(text.split("\n")[number : number + 1])):
        return f"line {number + 1} is indented with a tab or a no-break space; use plain spaces"
    if slip := re.search(r"[:-]\xa0|^```", text, re.MULTILINE):
        what = "a fence of Markdown" if slip[0] == "```" else "a no-break space, where YAML needs a plain one"
        return f"line {len(saved_text.lines(text[: slip.end()]))} has {what}"
    context = f" ({error.context}, line {error.context_mark.line + 1})" if error.context_mark else ""
    return f"line {number + 1}, column {error.problem_mark.column + 1}: {error.problem}{context}"


def _value(node: yaml.Node, shape: object, field: str) -> Any:
    """Converts a YAML node to the type that `shape` expects, recursively. `field` is the key that holds the node.

    A node that does not fit the shape gets YAML's own reading, for the caller's validation to refuse.
    """
    shapes = get_args(shape) if get_origin(shape) in (Union, UnionType) else (shape,)
    if isinstance(node, yaml.ScalarNode) and node.tag in _GUESSES:
        try:
            return _scalar(node, shapes, field)
        except ValueError as error:
            raise ConfigError(f"line {node.start_mark.line + 1}: {field}: {error}") from error
    for one in shapes:
        if node.tag == _TAG + "seq" and get_origin(one) in (tuple, list, Sequence):
            return [_value(item, get_args(one)[0], field) for item in node.value]
        if node.tag != _TAG + "map":
            continue
        if get_origin(one) in (dict, Mapping):
            return {key: _value(inner, get_args(one)[1], field) for key, inner in _entries(node).items()}
        if is_typeddict(one) or hasattr(one, "__struct_fields__"):
            return {
                key: None if inner.tag == _TAG + "null" else _value(inner, _fields(one).get(key), key)
                for key, inner in _entries(node).items()
            }
        if one is str and not node.value:
            return "{}"  # as in `command: [gzip, {}]`
    return _guess(node)


@cache
def _fields(shape: type) -> dict[str, Any]:
    """Returns the type of each field of a struct or a typed dictionary."""
    return get_type_hints(shape)


def _entries(node: yaml.Node) -> dict[str, yaml.Node]:
    """Returns the entries of a mapping, also those that `<<` brings. A key that stands twice is refused: its first
    value would be lost without a word."""
    if not isinstance(node, yaml.MappingNode):
        raise yaml.MarkedYAMLError(problem="<< takes mappings", problem_mark=node.start_mark)
    merged: dict[str, yaml.Node] = {}
    own: dict[str, yaml.Node] = {}
    for key, value in node.value:
        if key.tag == _TAG + "merge":
            for source in reversed(value.value) if isinstance(value, yaml.SequenceNode) else [value]:
                merged |= _entries(source)
        elif not isinstance(key, yaml.ScalarNode) or key.value.startswith("\xa0"):
            raise yaml.MarkedYAMLError(problem="a key is a plain text", problem_mark=key.start_mark)
        elif key.value in own:
            raise yaml.MarkedYAMLError(problem=f"{key.value!r} is given twice", problem_mark=key.start_mark)
        else:
            own[key.value] = value
    return merged | own


def _scalar(node: yaml.ScalarNode, shapes: tuple[object, ...], field: str) -> Any:
    """Converts a scalar to one of the types in `shapes`, so that `1.10` or `no` stays a text where one is expected."""
    text: str = node.value
    if NoneType in shapes and node.tag == _TAG + "null":
        return None
    truth = yaml.SafeLoader.bool_values.get(text.lower())
    if bool in shapes and truth is not None:
        return truth
    if datetime in shapes:
        return 0.0 if text == "0" else parse_moment(text, time.time())
    if timedelta in shapes:
        return parse_duration(text) if text[:1].isdigit() else _number(node, field, whole=False)
    if int in shapes and re.fullmatch(r"[-+]?[0-9][0-9_]*", text):
        return int(text)
    if str in shapes or Sequence[str] in shapes:  # options of jobs take one text for a list of them
        return text
    if int in shapes or float in shapes:
        return _number(node, field, whole=float not in shapes)
    return _guess(node)


def _number(node: yaml.ScalarNode, field: str, *, whole: bool) -> Any:
    """Returns a number; the end of the field's name says which units it may be written with."""
    text: str = node.value
    if whole and re.fullmatch(r"[1-9][0-9]{0,2}[.,][0-9]{3}", text):
        raise Ambiguous(text, text[:-4] + text[-3:], text[:-4])
    if re.fullmatch(r"[-+]?(?:[0-9][0-9_]*\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?", text):
        number = float(text)
        return int(number) if whole and number.is_integer() else number
    if not text[:1].isdigit() or text.startswith(("0x", "0b")):
        return _guess(node)
    if field.endswith("_bytes"):
        return parse_size(text)
    if field.endswith(("_s", "_days")):
        return parse_duration(text) / (_DAY_S if field.endswith("_days") else 1)
    raise ValueError(f"{text!r} is not a {'whole number' if whole else 'number (such as 2 or 0.5)'}")


def _guess(node: yaml.Node) -> Any:
    """Returns the value that YAML itself makes of a node."""
    return yaml.constructor.SafeConstructor().construct_document(node)


@dataclass(slots=True)
class _Size:
    """The size of a value, with its aliases written out."""

    values: int = 0
    characters: int = 0
    depth: int = 0
    children: int = 0  #: A mapping has two for each entry.

    def add(self, child: _Size) -> None:
        self.values += child.values
        self.characters += child.characters
        self.depth = max(self.depth, child.depth + 1)
        self.children += 1


def _check_limits(events: Iterable[yaml.Event], most_entries: Mapping[str, int]) -> None:
    """Refuses YAML that would take too much time or memory, in one pass over the parser's events before it is built.

    `most_entries` limits the mappings under keys of the top level.
    Errors: ConfigError, which names the line and the limit; those of the parser.

    An alias repeats a value, with all the aliases in it, so forty short lines can stand for a million million values.
    """
    anchors: dict[str | None, _Size] = {}
    repeated, key = _Size(), ""
    unfinished = [_Size()]  # the stream, the top level, and so on
    for event in events:
        if isinstance(event, yaml.ScalarEvent):
            size = anchors[event.anchor] = _Size(1, len(event.value))
            if len(unfinished) == 2:
                key = event.value
        elif isinstance(event, yaml.CollectionStartEvent):
            if len(unfinished) > _MAX_DEPTH:
                raise _refusal(event, _TOO_DEEP)
            anchors[event.anchor] = _Size(1, depth=1)
            unfinished.append(anchors[event.anchor])
            continue
        elif isinstance(event, yaml.CollectionEndEvent):
            size = unfinished.pop()
        elif isinstance(event, yaml.AliasEvent):
            size = anchors.get(event.anchor, _Size())  # The composer refuses an unknown one.
            _repeat(event, size, unfinished, repeated)
        else:
            continue
        unfinished[-1].add(size)
        if len(unfinished) == 3 and key in most_entries and unfinished[2].children > 2 * most_entries[key]:
            most = most_entries[key]
            raise _refusal(event, f"{key}: more than {most:,} given; allowed: up to {most:,} in one file")


def _repeat(alias: yaml.AliasEvent, size: _Size, unfinished: list[_Size], repeated: _Size) -> None:
    """Adds the size of an alias to `repeated`. Errors: ConfigError."""
    if any(size is outer for outer in unfinished):
        raise _refusal(alias, f"the alias *{alias.anchor} stands within the value that it repeats")
    if len(unfinished) - 1 + size.depth > _MAX_DEPTH:
        raise _refusal(alias, _TOO_DEEP)
    repeated.add(size)
    if repeated.values > MAX_REPEATED_VALUES or repeated.characters > _MAX_REPEATED_CHARACTERS:
        limits = f"{MAX_REPEATED_VALUES:,} values and {_MAX_REPEATED_CHARACTERS:,} characters"
        raise _refusal(alias, f"aliases and merges repeat too much; allowed: up to {limits} in one file")


def _refusal(event: yaml.Event, why: str) -> ConfigError:
    assert event.start_mark is not None
    return ConfigError(f"line {event.start_mark.line + 1}: {why}")
