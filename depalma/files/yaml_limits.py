"""Refuses YAML that would take too much time or memory, in one pass over the parser's events and before it is built.

An alias repeats a value, with all the aliases in it, so forty short lines can stand for a million million values.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import yaml

from depalma.errors import ConfigError

#: Levels of lists and mappings, with aliases written out. PyYAML's C code recurses, and crashes when the stack is full.
MAX_DEPTH = 200
#: What all aliases together may repeat. Keys count as values.
MAX_REPEATED_VALUES = 2_000_000
MAX_REPEATED_CHARACTERS = 64_000_000
_TOO_DEEP = f"lists and mappings are nested more than {MAX_DEPTH} deep, counting those that aliases repeat"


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


def check(events: Iterable[yaml.Event], most_entries: Mapping[str, int]) -> None:
    """Reads events until a limit is passed. `most_entries` limits the mappings under keys of the top level.

    Errors: ConfigError, which names the line and the limit; those of the parser.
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
            if len(unfinished) > MAX_DEPTH:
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
    if len(unfinished) - 1 + size.depth > MAX_DEPTH:
        raise _refusal(alias, _TOO_DEEP)
    repeated.add(size)
    if repeated.values > MAX_REPEATED_VALUES or repeated.characters > MAX_REPEATED_CHARACTERS:
        limits = f"{MAX_REPEATED_VALUES:,} values and {MAX_REPEATED_CHARACTERS:,} characters"
        raise _refusal(alias, f"aliases and merges repeat too much; allowed: up to {limits} in one file")


def _refusal(event: yaml.Event, why: str) -> ConfigError:
    assert event.start_mark is not None
    return ConfigError(f"line {event.start_mark.line + 1}: {why}")
