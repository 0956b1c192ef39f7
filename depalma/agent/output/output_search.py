"""Searches the output of an attempt, piece by piece."""

from __future__ import annotations

import time

from depalma.agent.output.saved_output import SavedOutput
from depalma.model import output_lines

#: A piece fits the processor's cache.
_PIECE_BYTES = 256 * 1024
#: A search tells after this time how far it came.
_SEARCH_S = 0.1


def search_output(output: SavedOutput, offset: int, wanted: output_lines.Search) -> tuple[list[tuple[int, str]], int]:
    """Returns the next matching lines, and the offset at which to go on.

    It stops after `_SEARCH_S`. Errors: OSError.
    """
    text, case, most = wanted
    hits: list[tuple[int, str]] = []
    deadline = time.monotonic() + _SEARCH_S
    while True:
        data = output.read(offset, _PIECE_BYTES).data
        last = len(data) < _PIECE_BYTES
        found, offset = output_lines.search(data, offset, (text, case, most - len(hits)), last=last)
        hits += found
        if last or len(hits) >= most or time.monotonic() > deadline:
            return hits, offset
