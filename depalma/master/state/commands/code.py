"""The software on hosts: the code log and how far each host is, and the environments of projects. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand
from depalma.model.software.code_tree import CodeLock


class AddCode(LogCommand, frozen=True, tag="code.add"):
    """Appends an entry of any kind (see `code_tree.CodeEntry`), or, with `rollback_of` or the kind `empty`, one that
    repeats an earlier tree. Its blobs are on a majority of masters already. Answers Applied(code index)."""

    request: str
    name: str
    kind: str
    digest: str
    size_bytes: int
    by: str
    at: float
    requirements: str = ""
    argv: tuple[str, ...] = ()
    timeout_s: float = 0.0
    rollback_of: int = 0
    chunked: str = ""
    lock: CodeLock | None = None


class AckCode(LogCommand, frozen=True, tag="code.ack"):
    """A host has the tree of `index` on its disk. `signature`: HMAC over host, index and tree digest."""

    host: str
    incarnation: str
    index: int
    tree_digest: str
    signature: str
    at: float
    exit_code: int | None = None  #: when the entry is a command
    output: str = ""  #: its last lines


class FailCode(LogCommand, frozen=True, tag="code.fail"):
    """A host could not apply entry `index`, for this reason; it may try again."""

    host: str
    incarnation: str
    index: int
    reason: str
    at: float
    exit_code: int | None = None
    output: str = ""


class LagCode(LogCommand, frozen=True, tag="code.lag"):
    """A connected host has stayed at code index `index` for too long: it lags, or is kicked out."""

    host: str
    incarnation: str
    index: int
    reason: str
    kicked: bool
    at: float


class NoteEnvironments(LogCommand, frozen=True, tag="host.note_environments"):
    """All environments that a host has, and that it is installing, by their keys (model/software/environments.py)."""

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
