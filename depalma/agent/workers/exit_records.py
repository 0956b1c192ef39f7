"""Remembers the private workers that have not exited in order, so that their caller can warn of them.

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
        """Begins the record of a worker, if it is a private one."""
        key = handle.worker_key
        if key.is_private:
            file = self._of_living[handle] = (
                self._directory / f"{_stem(key.user, key.state_name)}.{os.urandom(8).hex()}"
            )
            with suppress(OSError):
                file.touch()

    def ended(self, handle: WorkerHandle, problem: str) -> None:
        """Ends the record of a worker. `problem` is empty if it has exited in order."""
        if file := self._of_living.pop(handle, None):
            with suppress(OSError):
                if problem:
                    # Workers with the same problem share a file, since each call of a large map may crash.
                    file.write_text(problem, "utf-8")
                    file.rename(file.with_suffix(f".{_stem(problem)}"))
                else:
                    file.unlink()

    def all_killed(self) -> None:
        """Notes that no worker lives any more."""
        self._of_living.clear()

    def problems(self, user: str, name: str) -> list[str]:
        """Returns why ended workers that have kept this state did not exit in order."""
        with suppress(OSError):
            files = set(self._directory.glob(f"{_stem(user, name)}.*")) - set(self._of_living.values())
            return [file.read_text("utf-8", "replace") or _WITH_ITS_AGENT for file in files]
        return []


def _stem(*texts: str) -> str:
    return hashlib.sha256(ascii(texts).encode()).hexdigest()[:32]
