"""Waits for the end of one job."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any

from depalma.ctl.render.job_ending import FINAL
from depalma.ctl.session import CliSession

#: One blocking read; waiting goes on with another one. Short, as a frozen leader looks like a long wait.
SLICE_S = 5.0
_DRAW_S = 0.5


def wait_for(
    session: CliSession,
    job: int,
    *,
    deadline: float | None = None,
    watcher: Callable[[Mapping[str, Any]], None] | None = None,
) -> dict[str, Any]:
    """Returns the job's view once it is over, or as it is at the deadline (monotonic seconds)."""
    slice_s = SLICE_S if watcher is None else _DRAW_S
    # The first look does not block: a blocking read is tried for as long as it may block, even when nobody is there.
    view: dict[str, Any] = session.get(f"/v1/jobs/{job}")
    session.be_patient(deadline)
    while True:
        if watcher is not None:
            watcher(view)
        now = time.monotonic()
        if view["state"] in FINAL or (deadline is not None and now >= deadline):
            return view
        left_s = slice_s if deadline is None else min(slice_s, deadline - now)
        view = session.get(f"/v1/jobs/{job}", wait=f"{left_s:.3f}s", until="final")
