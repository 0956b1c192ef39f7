"""Makes any text fit to be shown to the user of an attempt. [pure]"""

from __future__ import annotations

#: A warning becomes part of the replicated state, and has to fit into one write to a pipe.
_WARNING_CHARACTERS = 1000


def as_warning(text: str) -> str:
    """Returns one short line that is safe on a terminal. The text may quote file names, which can be any bytes."""
    line = "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text[: _WARNING_CHARACTERS + 1])
    return line if len(line) <= _WARNING_CHARACTERS else f"{line[: _WARNING_CHARACTERS - 1]}…"
