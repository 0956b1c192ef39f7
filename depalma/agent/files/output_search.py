"""Searches a file of output, piece by piece."""

from __future__ import annotations

import time
from pathlib import Path

from depalma.agent.files.agent_directory import read_slice
from depalma.model import output_lines

#: A piece fits the processor's cache.
_PIECE_BYTES = 256 * 1024
#: A search tells after this time how far it came.
_SEARCH_S = 0.1


def search_file(path: Path, offset: int, wanted: output_lines.Search) -> tuple[list[tuple[int, str]], int, int]:
    """Returns the next lines that have the text, how far it has searched, and the file's size. Errors: OSError."""
    text, case, most = wanted
    hits: list[tuple[int, str]] = []
    deadline = time.monotonic() + _SEARCH_S
    while True:
        data, size_bytes = read_slice(path, offset, _PIECE_BYTES)
        last = len(data) < _PIECE_BYTES
        found, offset = output_lines.search(data, offset, (text, case, most - len(hits)), last=last)
        hits += found
        if last or len(hits) >= most or time.monotonic() > deadline:
            return hits, offset, size_bytes
