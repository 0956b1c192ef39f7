"""Finds a context in the user's file without YAML and msgspec, whose imports take a third of a short `depalmactl`.

It reads only what `context_file.save` writes for plain names and paths. All else, and each error, is left to that file.
"""

from __future__ import annotations

import os
import re
from typing import NamedTuple

#: A context, or the last line.
_PART = (
    r"  (.+):\n(?:    ca: (.+)\n)?    masters:\n((?:    - .+\n)+)(?:    token_file: (.+)\n)?"
    r"|current: (.+)\n\Z"
)
#: What YAML takes for text, and leaves as it is.
_WORD = r"(?!(?i:null)\Z)[\w/][\w/.:@+-]{0,500}(?<!:)"
_HEAD = "contexts:\n"


class PlainContext(NamedTuple):
    """A `context_file.Context` and its name."""

    name: str
    masters: tuple[str, ...]
    token_file: str
    ca: str


def path() -> str:
    """Returns the path of the user's configuration file. Errors: RuntimeError without a home, as of `Path.home`."""
    base = os.environ.get("XDG_CONFIG_HOME") or ""
    folder = base if os.path.isabs(base) else os.path.join(os.path.expanduser("~"), ".config")
    if folder.startswith("~"):
        raise RuntimeError("there is no home folder; set HOME or XDG_CONFIG_HOME")
    return os.path.join(folder, "depalma", "config.yaml")


def find(name: str) -> PlainContext | None:
    """Returns the context of that name, or without a name the current one; None if the full reader has to tell."""
    try:
        with open(path(), "rb") as file:
            text = file.read().decode("ascii")
    except (OSError, UnicodeDecodeError):
        return None
    if not text.startswith(_HEAD):
        return None
    contexts: dict[str, PlainContext] = {}
    pattern, position = re.compile(_PART), len(_HEAD)
    while (part := pattern.match(text, position)) and part[1] not in contexts:
        own_name, ca, lines, token_file, current = part.groups("")
        masters = tuple(line.removeprefix("    - ") for line in lines.split("\n")[:-1])
        if not all(re.fullmatch(_WORD, word) for word in (own_name, ca, *masters, token_file, current) if word):
            break
        if current:
            return contexts.get(name or current)
        contexts[own_name] = PlainContext(own_name, masters, token_file, ca)
        position = part.end()
    return None
