"""Running a command inside a running task: asking for it, and its result."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.routes import exec as routes
from depalma.model.api.views import ExecGranted


class ExecResult(Struct, frozen=True):
    """Result of a command in a running task. `exit_code`: 128 + n for signal n."""

    task: str
    host: str
    exit_code: int
    stdout: bytes
    stderr: bytes


def ask(job: int, task: int | None, argv: Sequence[str], **terminal: object) -> ApiCall[ExecGranted]:
    """Asks the leader for an exec session, which runs `argv` inside a running task, and returns where to connect.

    Errors: Rejected (not_running, which_task, unknown_task, host_away, too_many).
    """
    return decoded((yield from routes.start(job, task, argv, terminal)), ExecGranted)


def ask_tunnel(job: int, task: int | None) -> ApiCall[ExecGranted]:
    """Asks for a tunnel to the ports of a running task. Errors: Rejected, with the codes of `ask`."""
    return decoded((yield from routes.tunnel(job, task)), ExecGranted)


def ask_attach(job: int, task: int | None, **terminal: object) -> ApiCall[ExecGranted]:
    """Asks for an exec session that shows the task's own terminal. Errors: Rejected, as `ask`, and no_terminal."""
    return decoded((yield from routes.attach(job, task, terminal)), ExecGranted)
