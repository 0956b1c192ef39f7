"""The routes that grant a way into a running task. The grant names the WebSocket to connect to."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from depalma.client.connecting.login import login_name
from depalma.client.routes.plain import send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import ExecGrantedJson


def start(job: int, task: int | None, argv: Sequence[str], terminal: Mapping[str, object]) -> ApiCall[ExecGrantedJson]:
    """Asks for an exec session. `terminal` may have `tty`, `rows`, `columns` and `terminal`."""
    return send("POST", f"/v1/jobs/{job}/exec", {"argv": list(argv), "task": task, "by": login_name(), **terminal})


def tunnel(job: int, task: int | None) -> ApiCall[ExecGrantedJson]:
    """Asks for a tunnel to the ports of a task."""
    return send("POST", f"/v1/jobs/{job}/tunnel", {"task": task})


def attach(job: int, task: int | None, terminal: Mapping[str, object]) -> ApiCall[ExecGrantedJson]:
    """Asks for an exec session that shows the task's own terminal. `terminal` may have `rows` and `columns`."""
    return send("POST", f"/v1/jobs/{job}/attach", {"task": task, **terminal})
