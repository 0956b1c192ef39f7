"""Asks logind not to put the machine to sleep for idleness while tasks run.

The lock is of the kind `idle`. One of the kind `sleep` would also keep the owner from suspending the machine.
GNOME heeds only the locks of its own session, which the agent's account cannot take; the manual has its settings.
"""

from __future__ import annotations

import asyncio
import logging
import os
import subprocess
from collections.abc import Callable

from depalma.agent.pace import until_wakeup_s

log = logging.getLogger(__name__)

#: This directory exists if logind runs.
_SEATS = "/run/systemd/seats"
_LOOK_S = 5
#: The lock is held until `cat` reads the end of its input, so a killed agent leaves none behind.
_HOLDER = ("systemd-inhibit", "--what=idle", "--mode=block", "--who=Depalma", "--why=Tasks are running", "cat")


async def keep_awake(has_tasks: Callable[[], bool]) -> None:
    """Holds logind's idle inhibitor while tasks run, until cancelled or until logind refuses it."""
    refusal = ""
    while os.path.isdir(_SEATS) and not refusal:
        await asyncio.sleep(until_wakeup_s(_LOOK_S))
        try:
            refusal = await _hold_while(has_tasks) if has_tasks() else ""
        except OSError as error:
            refusal = str(error)
    if refusal:
        log.warning("this machine may go to sleep while tasks run: %s", refusal)


async def _hold_while(has_tasks: Callable[[], bool]) -> str:
    """Holds the idle inhibitor for as long as `has_tasks()`. Returns logind's refusal, or an empty string.

    A holder that was killed, as by an agent that is cut off, does not count as a refusal.
    """
    holder = await asyncio.create_subprocess_exec(*_HOLDER, stdin=subprocess.PIPE, stderr=subprocess.PIPE)
    assert holder.stdin is not None
    try:
        while has_tasks() and holder.returncode is None:  # noqa: ASYNC110 - Tasks start too often to tell of each.
            await asyncio.sleep(until_wakeup_s(_LOOK_S))
    finally:
        holder.stdin.close()
    _, printed = await holder.communicate()
    text = printed.decode(errors="replace").strip()
    return text if text.startswith("Failed to") else ""
