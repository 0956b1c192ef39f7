"""A progress bar for bytes, on stderr. It appears only if a transfer takes long enough to be noticed."""

from __future__ import annotations

import sys
import time

from depalma.client.progress_bar import ProgressBar
from depalma.model.amounts import size_text

_REDRAW_S = 0.2


class TransferBar(ProgressBar):
    """A progress callback that draws a bar. It takes the bytes done and the total, which is 0 if it is not known.

    If `shown` is None, the bar is shown only at a terminal.
    """

    def __init__(self, label: str, shown: bool | None = None) -> None:
        super().__init__()
        self._label = label
        self._is_shown = (sys.stderr is not None and sys.stderr.isatty()) if shown is None else shown
        self._drawn_at = self._began_at = time.monotonic()
        self._first_bytes: int | None = None  #: what a resumed transfer began with does not count for the rate

    def __call__(self, done_bytes: int, total_bytes: int = 0) -> None:
        """Redraws the bar with the amount and the rate, at most every `_REDRAW_S`, and at the end if it is visible."""
        now = time.monotonic()
        if self._first_bytes is None:
            self._first_bytes, self._began_at = done_bytes, now
        is_end_of_drawn = done_bytes == total_bytes and self._drawn_at > self._began_at
        if self._is_shown and (now - self._drawn_at >= _REDRAW_S or is_end_of_drawn):
            self._drawn_at = now
            rate = max(0, done_bytes - self._first_bytes) / max(now - self._began_at, _REDRAW_S)
            done, total, per_second = (size_text(each, short=True) for each in (done_bytes, total_bytes, rate))
            amount = f"{done} of {total}" if total_bytes else done
            self.draw(self._label, done_bytes / total_bytes if total_bytes else None, f"{amount}, {per_second}/s")
