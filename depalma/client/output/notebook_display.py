"""How clients, jobs and lists look in a notebook. Showing something never raises, and never waits for a leader."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from html import escape
from typing import TYPE_CHECKING, Any, SupportsIndex, TypeVar, overload

from depalma.client import api_call
from depalma.client.api_call import ApiCall
from depalma.client.process.background import start_thread
from depalma.errors import DepalmaError, NoLeader
from depalma.model import HostView, JobView, MasterView, TaskCounts, TaskView
from depalma.model.output.progress import PROGRESS
from depalma.model.task_states import counts_of
from depalma.model.text.amounts import percent_done

if TYPE_CHECKING:
    from depalma.client.http.connections import ConnectionPool

T = TypeVar("T")
#: Longest wait for what is shown. A master waits half a second for one that is frozen, before it lists them.
GLANCE_S = 0.8
MAX_ROWS = 50
_COLUMNS: dict[type, tuple[str, ...]] = {
    JobView: ("id", "name", "user", "state", "tasks", "reason"),
    TaskView: ("id", "state", "host", "attempt", "exit_code", "error"),
    HostView: ("name", "state", "slots", "running", "gpus", "python", "reason"),
    MasterView: ("id", "url", "role"),
}


class Rows(list[T]):
    """A list that notebooks show as a table. So is a slice of it."""

    @overload
    def __getitem__(self, index: SupportsIndex, /) -> T: ...
    @overload
    def __getitem__(self, index: slice, /) -> Rows[T]: ...
    def __getitem__(self, index: SupportsIndex | slice, /) -> T | Rows[T]:
        if isinstance(index, slice):
            return Rows(super().__getitem__(index))
        return super().__getitem__(index)

    def _repr_html_(self) -> str | None:
        columns = _COLUMNS.get(type(self[0])) if self else None
        if columns is None:
            return None
        rows = "".join(_row("td", (getattr(view, name) for name in columns)) for view in self[:MAX_ROWS])
        more = f"<p>and {len(self) - MAX_ROWS:,} more</p>" if len(self) > MAX_ROWS else ""
        return f"<table>{_row('th', columns)}{rows}</table>{more}"


def glance(connections: ConnectionPool, call: ApiCall[T]) -> T | DepalmaError:
    """Runs a call for display only, without retries and for at most GLANCE_S.

    Returns its value, or the error instead of raising it.
    """
    seen: list[T | DepalmaError] = [NoLeader("no master answers")]

    def ask() -> None:
        try:
            with contextlib.suppress(NoLeader):
                seen.append(api_call.run(call, partial(connections.call_once, deadline_s=GLANCE_S)))
        except DepalmaError as error:
            seen.append(error)

    if thread := start_thread(ask, "depalma-glance"):  # A thread is needed because a DNS lookup has no timeout.
        thread.join(GLANCE_S)
    return seen[-1]


def log_warnings(answer: Mapping[str, Any]) -> None:
    """Logs the warnings in the answer to a submission, which are about jobs that cannot start.

    `warnings.warn` is not used, since a filter could make it raise although the job exists.
    """
    for warning in filter(None, (answer.get("warning"), *answer.get("warnings", ()))):
        import logging  # depalmactl starts faster without it

        logging.getLogger("depalma").warning("depalma: %s", warning)


def client_html(urls: Sequence[str], masters: list[MasterView] | DepalmaError) -> str:
    """Returns the HTML for a client: a table of its masters, or why they cannot be listed."""
    if isinstance(masters, DepalmaError):
        return f"<b>Depalma</b> {escaped(', '.join(urls))}: <i>{escaped(masters)}</i>"
    note = "" if any(master.role == "leader" for master in masters) else " <i>no leader</i>"
    return f"<b>Depalma</b>{note}{Rows(masters)._repr_html_() or ''}"


def job_html(job: int, view: JobView | DepalmaError) -> str:
    """Returns the HTML for a job: its progress bar, or why the job cannot be shown."""
    if isinstance(view, DepalmaError):
        return f"<b>Job {job}</b> <i>{escaped(view)}</i>"
    return bar_html(f"Job {job} {view.name}", view.tasks, job_note(view), reported_fraction(view))


def job_note(view: JobView) -> str:
    """Returns the state of a job, why it is so, and what its tasks have reported."""
    parts = [f"{view.state}: {view.reason}" if view.reason else view.state]
    if view.progress is not None:
        if view.progress.fraction is not None:
            parts.append(f"{percent_done(view.progress.fraction)}%")
        if view.progress.ends_at is not None:
            minutes, seconds = divmod(max(0, round(view.progress.ends_at - time.time())), 60)
            parts.append(f"{minutes // 60}:{minutes % 60:02}:{seconds:02} left")
        for name, value in view.progress.values.items():
            if name != PROGRESS:
                parts.append(f"{name}=nan" if value is None else f"{name}={value:g}")
    return ", ".join(parts)


def reported_fraction(view: JobView) -> float | None:
    """Returns how far a job is by the reports of its tasks; None if they do not say."""
    return view.progress.fraction if view.progress else None


def bar_html(title: str, counts: TaskCounts, note: str, fraction: float | None = None) -> str:
    """Returns a progress bar, filled by the reported `fraction` or else by the tasks that have ended."""
    done = ended(counts) if fraction is None else round(fraction * counts.total, 3)
    bar = f'<progress value="{done}" max="{max(1, counts.total)}"></progress>'
    return f"<b>{escaped(title)}</b> {bar} {counts_text(counts)} <i>{escaped(note)}</i>"


def ended(counts: TaskCounts) -> int:
    """Returns how many tasks are over."""
    return counts.total - counts.queued - counts.running


def counts_text(counts: TaskCounts) -> str:
    """Returns a text like `7 of 10 tasks, 1 failed`."""
    words = counts_of("failure", "withdrawn", "cut_short")
    bad = (f", {count:,} {word}" for word in words if (count := getattr(counts, word)))
    return f"{ended(counts):,} of {counts.total:,} tasks{''.join(bad)}"


def escaped(value: object) -> str:
    """Returns any value as HTML text."""

    return escape(str(value))


def _row(tag: str, values: Iterable[Any]) -> str:
    return f"<tr>{''.join(f'<{tag}>{escaped(_cell(value))}</{tag}>' for value in values)}</tr>"


def _cell(value: object) -> str:
    """Returns a value as the text of a table cell. Of several lines, such as a traceback, only the last is kept."""
    if isinstance(value, TaskCounts):
        return counts_text(value)
    return "" if value is None else str(value).strip().rpartition("\n")[2][:200]
