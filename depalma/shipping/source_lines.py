"""Gives `linecache` the source lines that were sent, so that tracebacks and debuggers show the code that runs."""

from __future__ import annotations

import linecache
from types import CodeType

#: The task whose call runs in its caller's process (replay.py), like `42.7`; empty in a worker.
replayed_task = ""
_sent: dict[str, list[str]] = {}  #: by file name; `...` stands for a line that was not sent


def register(file: str, first_line: int, text: str) -> str:
    """Notes the lines of a file from `first_line` on, and returns the file name that their code must have."""
    sent = [f"{line}\n" for line in text.removesuffix("\n").split("\n")]
    start = first_line - 1
    if replayed_task:
        linecache.checkcache(file)
        if linecache.getlines(file)[start : start + len(sent)] == sent:
            return file
        file = f"<{file} as sent for task {replayed_task}>"  # The caller's own frames need the lines that it has.
    lines = _sent.setdefault(file, [])
    lines.extend(["...\n"] * (start - len(lines)))
    lines[start : start + len(sent)] = sent
    # An entry without a time of modification is never compared with the disk. IPython shows its cells this way.
    linecache.cache[file] = (0, None, lines, file)
    return file


def with_file_name(code: CodeType, name: str) -> CodeType:
    """Returns a copy of the code, and of all code within it, with another file name."""
    constants = tuple(with_file_name(one, name) if isinstance(one, CodeType) else one for one in code.co_consts)
    return code.replace(co_filename=name, co_consts=constants)
