"""Reads the words `name=number` of reported lines (docs/progress.md). [pure]"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache

from depalma.model.in_task import MAX_NAME_BYTES

#: A name, which may be in quotes; `=` and a value; or else a word without `=`. A comma or a semicolon ends a value
#: unless more of a number follows, so that `0,31` is never taken for 0.
_WORD = re.compile(rb'("(?:[^"=]|""){1,%d}"|[^\s=]*)=((?:[^\s,;]+|[,;](?=[\d.]))*)[,;]?|[^\s=]+' % MAX_NAME_BYTES)


def words_in(line: bytes) -> Iterator[tuple[str, float | None, bytes]]:
    """Yields the name, the number and the text of each word with `=`, except those whose value is `None`.

    The name is empty, or the number is None, if it cannot be read.
    """
    for word in _WORD.finditer(line):
        name, text = word.groups()
        if name is not None and text != b"None":
            try:
                number = float(text)
            except ValueError:
                number = None
            yield _name(name[: 3 * MAX_NAME_BYTES]), number, word[0]


@lru_cache(maxsize=4096)
def _name(written: bytes) -> str:
    name = written.decode(errors="replace")
    if len(name) > 2 and name[0] == name[-1] == '"':
        name = name[1:-1].replace('""', '"')
    return name if len(name.encode()) <= MAX_NAME_BYTES else ""
