"""Lets a worker that keeps its state exit as a Python program does, within a time limit, and tells how that went."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from pathlib import Path

from depalma.agent.monitor import messages as msg
from depalma.agent.sandboxes.monitor_router import MonitorRouter
from depalma.agent.workers.exit_records import ExitRecords
from depalma.agent.workers.worker_handle import WorkerHandle
from depalma.model.kept_state import EXIT_AT_AGENT_STOP_S
from depalma.model.protocol import EndPrivateWorkers

log = logging.getLogger(__name__)

#: The worker of a map may still save in the background, and nothing waits for its resources.
_UNHURRIED_S = 60.0
_MOST_PROBLEMS = 3
_SLOW_PARTS = "its threads, exit handlers or child processes"


class OrderlyExits:
    """`root` is the agent's directory."""

    def __init__(self, link: MonitorRouter, root: Path) -> None:
        self._link = link
        self.records = ExitRecords(root)

    def begin(self, handle: WorkerHandle) -> None:
        """Tells an idle worker to exit."""
        self._link.send(msg.LetSave(handle.key, None))  # even if the owner has returned
        handle.let_exit()
        handle.is_exiting = True
        self._set_timer(handle)

    async def problems(self, ask: EndPrivateWorkers, handles: list[WorkerHandle]) -> tuple[str, ...]:
        """Waits for these workers of a private state. Returns the problems of their exits, and of earlier ones."""
        for handle in handles if ask.kill_late else ():
            handle.is_hurried = True
            if handle.is_exiting:
                self._set_timer(handle)
        grace_s = max(map(_grace_s, handles), default=0.0)
        await _wait_until_gone(handles, None if ask.kill_late else grace_s)

        found = set(self.records.problems(ask.user, ask.name))
        for handle in handles:
            if handle.exit_problem:  # On a full disk it has no record.
                found.add(handle.exit_problem)
            elif handle.ready and not handle.is_gone.is_set():
                limit = f"are killed after {_limit_s(handle):g} s at the latest"
                found.add(f"{_SLOW_PARTS} still run after {grace_s:g} s (grace_s), and {limit}")
        return tuple(sorted(found)[:_MOST_PROBLEMS])

    def _set_timer(self, handle: WorkerHandle) -> None:
        limit_s = _limit_s(handle)
        asyncio.get_running_loop().call_later(limit_s, self._kill_if_not_exited, handle, limit_s)

    def _kill_if_not_exited(self, handle: WorkerHandle, limit_s: float) -> None:
        if not handle.is_gone.is_set():
            _note_kill(handle, f"{_SLOW_PARTS} took over {limit_s:g} s (grace_s)")
            self._link.send(msg.Kill(handle.key, 0.0))
            self._link.flush()


async def wait_at_agent_stop(handles: list[WorkerHandle]) -> None:
    """Waits a moment for exiting workers. The monitor's stop then kills those that are left."""
    await _wait_until_gone(handles, EXIT_AT_AGENT_STOP_S)
    for handle in handles:
        if not handle.is_gone.is_set():
            _note_kill(handle, "its agent was stopped")


def _note_kill(handle: WorkerHandle, cause: str) -> None:
    handle.exit_problem = f"it was killed, since {cause}"
    log.warning("a worker of %s has not exited in order: %s", handle.worker_key.user, handle.exit_problem)


async def _wait_until_gone(handles: list[WorkerHandle], timeout_s: float | None) -> None:
    """Returns when these workers have ended, or when the time is over."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            for handle in handles:
                await handle.is_gone.wait()


def _grace_s(handle: WorkerHandle) -> float:
    return 0.0 if handle.plan is None else handle.plan.spec.grace_s


def _limit_s(handle: WorkerHandle) -> float:
    """Returns the grace time, or more if no shutdown waits for the worker, and no task for its resources."""
    key = handle.worker_key
    if key.kept is None and key.is_private and not handle.is_hurried:
        return max(_grace_s(handle), _UNHURRIED_S)
    return _grace_s(handle)
