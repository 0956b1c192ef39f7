"""Running a command inside a running task: asking for it, and its result."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from depalma.client.api_call import ApiCall
from depalma.client.calls import send
from depalma.client.login import login_name
from depalma.model.views import ExecGranted


class ExecResult(Struct, frozen=True):
    """Result of a command in a running task. `exit_code`: 128 + n for signal n."""

    task: str
    host: str
    exit_code: int
    stdout: bytes
    stderr: bytes


def ask(job: int, task: int | None, argv: Sequence[str], **terminal: object) -> ApiCall[ExecGranted]:
    """Asks for an exec session. Errors: Rejected (not_running, which_task, unknown_task, host_away, too_many)."""
    body = {"argv": list(argv), "task": task, "by": login_name(), **terminal}
    return msgspec.convert((yield from send("POST", f"/v1/jobs/{job}/exec", body)), ExecGranted)


def ask_tunnel(job: int, task: int | None) -> ApiCall[ExecGranted]:
    """Asks for a tunnel to the ports of a running task. Errors: Rejected, as `ask`."""
    return msgspec.convert((yield from send("POST", f"/v1/jobs/{job}/tunnel", {"task": task})), ExecGranted)


def ask_attach(job: int, task: int | None, **terminal: object) -> ApiCall[ExecGranted]:
    """Asks for an exec session that shows the task's own terminal. Errors: Rejected, as `ask`, and no_terminal."""
    body = {"task": task, **terminal}
    return msgspec.convert((yield from send("POST", f"/v1/jobs/{job}/attach", body)), ExecGranted)
