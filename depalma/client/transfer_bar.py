"""A progress bar for bytes, on stderr. It appears only if a transfer takes long enough to be noticed."""

from __future__ import annotations

import sys
import time
from typing import Self

_REDRAW_S = 0.2
_BAR_WIDTH = 16
_LINE_WIDTH = 79
_LABEL_WIDTH = 22


class TransferBar:
    """A context manager that is called with the bytes done and the total, which is 0 if it is not known.

    `shown`: None means only if stderr is a terminal.
    """

    def __init__(self, label: str, shown: bool | None = None) -> None:
        self._label = label[:_LABEL_WIDTH]
        self._is_shown = (sys.stderr is not None and sys.stderr.isatty()) if shown is None else shown
        self._is_drawn = False
        self._drawn_at = self._began_at = time.monotonic()
        self._first_bytes: int | None = None  #: what a resumed transfer began with does not count for the rate

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_drawn:
            self._draw("")

    def __call__(self, done_bytes: int, total_bytes: int = 0) -> None:
        now = time.monotonic()
        if self._first_bytes is None:
            self._first_bytes, self._began_at = done_bytes, now
        if not self._is_shown or now - self._drawn_at < _REDRAW_S:
            return
        self._is_drawn, self._drawn_at = True, now
        amount = _size(done_bytes)
        if total_bytes:
            bar = "#" * (_BAR_WIDTH * done_bytes // total_bytes)
            amount = f"[{bar:-<{_BAR_WIDTH}}] {amount} of {_size(total_bytes)}"
        rate = max(0, done_bytes - self._first_bytes) / max(now - self._began_at, _REDRAW_S)
        self._draw(f"{self._label} {amount}, {_size(rate)}/s")

    @staticmethod
    def _draw(line: str) -> None:
        sys.stderr.write(f"\r{line:{_LINE_WIDTH}}\r")
        sys.stderr.flush()


def _size(size_bytes: float) -> str:
    return f"{size_bytes / 2**30:.1f} GiB" if size_bytes >= 2**30 else f"{size_bytes / 2**20:.1f} MiB"
