"""Shows the progress of jobs, code and transfers: at a terminal, in a notebook, or as lines in a log.

The bar of a transfer is on stderr, and appears only if that takes long enough to be noticed.
"""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Self

from depalma.client.output.console import is_notebook
from depalma.model.text.amounts import size_text

if TYPE_CHECKING:
    from rich.live import Live

#: The time between two lines in a log, where a line cannot be redrawn.
_LOG_PERIOD_S = 10.0
_TEXT_WIDTH = 20

_REDRAW_S = 0.2


class ProgressBar:
    """A context manager for a bar on stderr, which appears at the first `draw`.

    At a terminal the bar vanishes at the end, unless it `stays`. With `redirects`, whatever is written to sys.stderr
    meanwhile appears above the bar; the library leaves the streams of its user's program alone.
    """

    def __init__(self, *, stays: bool = False, color: bool = True, redirects: bool = False) -> None:
        self._stays, self._color, self._redirects = stays, color, redirects
        self._live: Live | None = None
        self._notebook_output: Any = None
        self._unlogged_line, self._next_log_at = "", 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(OSError):  # The terminal may have been closed.
            if self._live is not None:
                self._live.stop()
            self._log()

    def draw(self, title: str, fraction: float | None, amount: str, *, note: str = "", html: str = "") -> None:
        """Shows the fraction that is done, if that is known. A terminal gets `note` too, and a notebook `html`."""
        title, amount = ("".join(each if each.isprintable() else " " for each in text) for text in (title, amount))
        bar = "" if fraction is None else f"[{'#' * int(_TEXT_WIDTH * fraction):.<{_TEXT_WIDTH}}] "
        line = f"{title} {bar}{amount}"
        if is_notebook():
            self._draw_in_notebook({"text/plain": line} | ({"text/html": html} if html else {}))
        elif sys.stderr.isatty():
            self._draw_at_terminal(title, fraction, amount, note)
        else:
            self._unlogged_line = line
            if time.monotonic() >= self._next_log_at:
                self._log()

    def _log(self) -> None:
        """Writes the latest state of the bar as a line to stderr, unless that was written already."""
        if self._unlogged_line:
            sys.stderr.write(f"{self._unlogged_line}\n")
            self._unlogged_line, self._next_log_at = "", time.monotonic() + _LOG_PERIOD_S

    def _draw_in_notebook(self, data: dict[str, str]) -> None:
        """Shows the bar as an output of the cell, which later calls update in place. `data` is by MIME type."""
        if self._notebook_output is None:
            self._notebook_output = sys.modules["IPython.display"].display(data, raw=True, display_id=True)
        else:
            self._notebook_output.update(data, raw=True)

    def _draw_at_terminal(self, title: str, fraction: float | None, amount: str, note: str) -> None:
        from rich import console, live, progress, text  # Most programs draw no bar, and start faster without rich.

        if self._live is None:
            self._row = progress.Progress(
                progress.TextColumn("{task.description}", markup=False),
                progress.BarColumn(bar_width=None),
                progress.TextColumn("{task.fields[amount]}", markup=False),
                progress.TimeElapsedColumn(),
            )
            self._task = self._row.add_task(title, total=None if fraction is None else 1)
            stderr = console.Console(stderr=True, no_color=not self._color)
            self._live = live.Live(
                console=stderr, transient=not self._stays, redirect_stdout=False, redirect_stderr=self._redirects
            )
        self._row.update(self._task, description=title, completed=fraction, amount=amount)
        self._live.update(console.Group(self._row, text.Text(note, style="dim")) if note else self._row)
        self._live.start(refresh=True)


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
