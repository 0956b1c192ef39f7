"""Recovers the words of a map's task whose command was made a shell line only to fill in its values. [pure]

`map fit {1} {2}` travels as `sh -c 'eval "$1"; exec fit "${_1}" "${_2}"'` (map_template.py). The entry point of an
image has to get `fit 1 2`, though. Only the quoting that `Template` writes is parsed here; any other line is left to
the shell.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from depalma.model.jobs import JOB_SLOT
from depalma.model.map_preambles import ASSIGN

_START = f"{ASSIGN}exec "
_PIECE = re.compile(
    r"""
      (?P<blank>[ ])
    | (?P<plain>[\w@%+=:,./-]+)
    | '(?P<quoted>[^']*)'
    | "(?P<apostrophe>')"
    | "\$\{(?P<variable>\w+)(?::\?[\w ]*)?\}"
    | \$\{(?P<optional>_\w+)\+"\$(?P=optional)"\}
    | (?P<other>.)
    """,
    re.VERBOSE | re.DOTALL,
)


def words_of_task(argv: Sequence[str], slot: str) -> Sequence[str]:
    """Returns the words that the shell wrapper of a map's task would execute; any other command as it is.

    `argv` already has the task's argument. `slot` is the value of `{%}`.
    """
    match argv:
        case ["/bin/sh", "-c", line, "sh", argument] if line.startswith(_START):
            assignments = _split(argument, {})
            if assignments is not None:
                values = {name: value for name, _, value in (word.partition("=") for word in assignments)}
                return _split(line.removeprefix(_START), values | {JOB_SLOT: slot}) or argv
    return argv


def _split(text: str, values: Mapping[str, str]) -> list[str] | None:
    """Splits a text that `Template` has quoted into words, and expands `values`; None if that needs a real shell."""
    words: list[list[str]] = [[]]
    for piece in _PIECE.finditer(text):
        kind = piece.lastgroup or "other"
        content = piece[kind]
        if kind == "other" or (kind == "variable" and content not in values):
            return None
        if kind == "blank":
            words.append([])
        elif kind not in ("variable", "optional"):
            words[-1].append(content)
        elif content in values:
            words[-1].append(values[content])
    return ["".join(pieces) for pieces in words if pieces]
