"""Lets a worker exit as a Python program does, within a time limit, and tells how that went."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import time
from contextlib import suppress
from pathlib import Path

from depalma.agent.monitor import messages as msg
from depalma.agent.sandboxes.monitor_router import MonitorRouter
from depalma.agent.workers.worker_handle import WorkerHandle
from depalma.model.attempts.kept_workers import EXIT_AT_AGENT_STOP_S, exit_limit_s, keeps_state
from depalma.model.protocols.agents import EndPrivateWorkers, PrivateWorkersEnded

log = logging.getLogger(__name__)

#: A worker may still save in the background, and nothing waits for its resources.
_UNHURRIED_S = 60.0
_MOST_PROBLEMS = 3
_SLOW_PARTS = "its threads, exit handlers or child processes"
_KEPT_S = 30 * 86_400
#: What an empty file means.
_WITH_ITS_AGENT = "it was killed, since its agent has ended or was cut off"
#: Ends the name of the file of a worker whose exit took too long.
_KILLED = "-killed"


class _ExitRecords:
    """Remembers the workers that have not exited in order, so that their caller hears of them.

    Each has a file below `root`, the agent's directory, from its start on, which only an orderly exit removes. So the
    record outlasts the agent. A disk that fails costs the warning, but no worker.
    """

    def __init__(self, root: Path) -> None:
        self._directory = root / "worker-exits"
        self._of_living: dict[WorkerHandle, Path] = {}
        with suppress(OSError):
            self._directory.mkdir(mode=0o700, exist_ok=True)
            for file in self._directory.iterdir():
                if file.stat().st_mtime < time.time() - _KEPT_S:
                    file.unlink()

    def started(self, handle: WorkerHandle) -> None:
        """Begins the record of a worker."""
        key = handle.worker_key
        file = self._of_living[handle] = self._directory / f"{_stem(key.user, key.owner)}.{os.urandom(8).hex()}"
        with suppress(OSError):
            file.touch()

    def ended(self, handle: WorkerHandle) -> None:
        """Ends the record of a worker, or stores its `exit_problem` there."""
        if file := self._of_living.pop(handle, None):
            with suppress(OSError):
                if problem := handle.exit_problem:
                    # Workers with the same problem share a file, since each call of a large map may crash.
                    file.write_text(problem, "utf-8")
                    file.rename(file.with_suffix(f".{_stem(problem)}{_KILLED if handle.was_killed_in_exit else ''}"))
                else:
                    file.unlink()

    def all_killed(self) -> None:
        """Notes that no worker lives any more."""
        self._of_living.clear()

    def problems(self, user: str, name: str) -> dict[str, bool]:
        """Returns why ended workers of an owner did not exit in order, each with whether it was killed in its exit."""
        with suppress(OSError):
            files = set(self._directory.glob(f"{_stem(user, name)}.*")) - set(self._of_living.values())
            return {one.read_text("utf-8", "replace") or _WITH_ITS_AGENT: one.name.endswith(_KILLED) for one in files}
        return {}


def _stem(*texts: str) -> str:
    return hashlib.sha256(ascii(texts).encode()).hexdigest()[:32]


class OrderlyExits:
    """`root` is the agent's directory."""

    def __init__(self, link: MonitorRouter, root: Path) -> None:
        self._link = link
        self.records = _ExitRecords(root)

    def begin(self, handle: WorkerHandle) -> None:
        """Tells an idle worker to exit."""
        self._link.send(msg.LetSave(handle.key, None))  # even if the owner has returned
        handle.let_exit()
        handle.is_exiting = True
        self._set_timer(handle)

    def ended(self, handle: WorkerHandle, death: str) -> None:
        """Records the end of a worker. `death` is empty if its exit code is 0.

        If it has died in a call or for one, that call tells. Only workers that keep a state are named once more.
        """
        is_told = (handle.sent or handle.stopped) and not handle.is_exiting
        is_costly = handle.plan is not None and keeps_state(handle.plan.spec)
        if handle.ready and not handle.exit_problem and (is_costly or not is_told):
            handle.exit_problem = death
        self.records.ended(handle)

    async def wait(self, ask: EndPrivateWorkers, handles: list[WorkerHandle]) -> PrivateWorkersEnded:
        """Waits for these workers of one owner. Returns the problems of their exits, and of earlier ones."""
        for handle in handles if ask.kill_late else ():
            handle.is_hurried = True
            if handle.is_exiting:
                self._set_timer(handle)
        grace_s = max(map(_grace_s, handles), default=0.0)
        await _wait_until_gone(handles, None if ask.kill_late else grace_s)

        found = self.records.problems(ask.user, ask.name)
        for handle in handles:
            if handle.exit_problem:  # On a full disk it has no record.
                found[handle.exit_problem] = handle.was_killed_in_exit
            elif handle.ready and not handle.is_gone.is_set():
                limit = f"are killed after {_limit_s(handle):g} s at the latest"
                found[f"{_SLOW_PARTS} still run after {grace_s:g} s (grace_s), and {limit}"] = False
        kills_first = sorted(found, key=lambda problem: (not found[problem], problem))
        return PrivateWorkersEnded(ask.request, tuple(kills_first[:_MOST_PROBLEMS]), any(found.values()))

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
    handle.was_killed_in_exit = True
    log.warning("a worker of %s has not exited in order: %s", handle.worker_key.user, handle.exit_problem)


async def _wait_until_gone(handles: list[WorkerHandle], timeout_s: float | None) -> None:
    """Returns when these workers have ended, or when the time is over."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            for handle in handles:
                await handle.is_gone.wait()


def _grace_s(handle: WorkerHandle) -> float:
    return 0.0 if handle.plan is None else exit_limit_s(handle.plan.spec)


def _limit_s(handle: WorkerHandle) -> float:
    """Returns the grace time, or more if no shutdown waits for the worker, and no task for its resources."""
    if handle.worker_key.kept is None and not handle.is_hurried:
        return max(_grace_s(handle), _UNHURRIED_S)
    return _grace_s(handle)
