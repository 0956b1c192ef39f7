"""The environments of projects: which host has which, and that one cannot be installed. [pure]"""

from __future__ import annotations

from depalma.state.commands.base import LogCommand


class NoteEnvironments(LogCommand, frozen=True, tag="host.note_environments"):
    """All environments that a host has, and that it is installing, by their keys (model/environments.py)."""

    host: str
    incarnation: str
    ready: tuple[str, ...]
    installing: tuple[str, ...]
    at: float


class FailQueuedTasks(LogCommand, frozen=True, tag="task.fail_queued"):
    """Fails the tasks that these jobs have in the queue, without an attempt or a retry: no host can run them."""

    jobs: tuple[int, ...]
    error: str
    at: float
