"""Progress bars on stderr: for a job, or for code, that a user waits for."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from rich.console import Console, RenderableType
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn
from rich.text import Text

from depalma.ctl.render.eta import estimate, tasks_over
from depalma.ctl.render.text_format import listed


class _Bar(Progress):
    """A bar with a note below it. Both vanish when it is stopped."""

    note = ""

    def __init__(self, *, color: bool = True) -> None:
        super().__init__(
            TextColumn("{task.description}", markup=False),
            BarColumn(bar_width=None),
            TextColumn("{task.fields[amount]}", markup=False),
            TimeElapsedColumn(),
            console=Console(stderr=True, no_color=not color),
            transient=True,
        )
        self._row = self.add_task("", total=None, amount="")
        self.start()

    def draw(self, description: str, fraction: float, amount: str) -> None:
        self.update(self._row, description=description, completed=fraction, total=1, amount=amount)

    def get_renderables(self) -> Iterable[RenderableType]:
        yield from super().get_renderables()
        if self.note:
            yield Text(self.note, style="dim")


class JobProgress(_Bar):
    """Call it with each view of the job; `stop` takes the bar away."""

    def __init__(self, why_it_waits: Callable[[Mapping[str, Any]], str], *, color: bool = True) -> None:
        super().__init__(color=color)
        self._why_it_waits = why_it_waits

    def __call__(self, view: Mapping[str, Any]) -> None:
        tasks, job = view["tasks"], view["id"]
        failed = f", {tasks['failed']} failed" if tasks["failed"] else ""
        ahead = estimate(view, time.time())
        amount = f"{tasks_over(view)}/{tasks['total']} {ahead.text() if ahead else ''}"
        # The way back is shown all the time, because nobody reads a terminal after it is closed.
        way_back = f"job {job} continues if you leave; to get back: depalmactl wait {job}"
        self.note = f"{self._why_it_waits(view)}\n{way_back}".lstrip()
        self.draw(f"job {job} {view['state']}{failed}", ahead.fraction if ahead else 0, amount.rstrip())


class CodeProgress(_Bar):
    """Call it with each view of the entry; `stop` takes the bar away."""

    def __call__(self, view: Mapping[str, Any]) -> None:
        done, missing = len(view["acknowledged"]), view["missing"]
        total = done + len(missing)
        waits = f", waiting for {listed(missing, limit=3)}" if missing else ""
        self.draw(f"code {view['index']}{waits}", done / max(1, total), f"{done}/{total}")
