"""Remembers the workers that have not exited in order, so that their caller hears of them.

Each has a file from its start on, which only an orderly exit removes. So the record outlasts the agent. A disk that
fails costs the warning, but no worker.
"""

from __future__ import annotations

import hashlib
import os
import time
from contextlib import suppress
from pathlib import Path

from depalma.agent.workers.worker_handle import WorkerHandle

_KEPT_S = 30 * 86_400
#: What an empty file means.
_WITH_ITS_AGENT = "it was killed, since its agent has ended or was cut off"
#: Ends the name of the file of a worker whose exit took too long.
_KILLED = "-killed"


class ExitRecords:
    """`root` is the agent's directory."""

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
