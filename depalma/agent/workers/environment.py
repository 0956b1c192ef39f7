"""A worker's environment variables: sets those of a task, and takes back what the task has set."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from os import environ, putenv, unsetenv

from depalma.agent.monitor.process_tree import OWNER

#: Variables that differ between the tasks of one worker.
OF_A_TASK = frozenset({
    "DEPALMA_JOB_ID", "DEPALMA_TASK_INDEX", "DEPALMA_ATTEMPT", "DEPALMA_FENCE", "DEPALMA_SCRATCH", "DEPALMA_CPUS",
    "DEPALMA_PARENT", "DEPALMA_ALTERNATIVE", "DEPALMA_GPUS", "DEPALMA_GPU_SHARE", "DEPALMA_GANG_RANK",
    "DEPALMA_GANG_SIZE", "DEPALMA_GANG_HOSTS", "CUDA_VISIBLE_DEVICES", "DEPALMA_JOB_USER", "DEPALMA_AGENT_SOCKET",
})  # fmt: skip


class Environment:
    """The variables of this process. There is one such object."""

    def __init__(self) -> None:
        self._data: dict[bytes, bytes] = vars(environ)["_data"]
        self._inherited = dict(self._data)
        #: what anybody else has set, with the value before; None = there was none
        self.changed: dict[bytes, bytes | None] = {}
        # `os.environ` goes through these two, so a task that sets nothing costs nothing.
        vars(os).update(putenv=self._putenv, unsetenv=self._unsetenv)
        if hasattr(os, "_clearenv"):  # but for `clear`, from Python 3.15 on
            vars(os).update(_clearenv=self._clearenv)

    def _putenv(self, name: str | bytes, value: str | bytes, /) -> None:
        putenv(name, value)
        self._note(os.fsencode(name))

    def _unsetenv(self, name: str | bytes, /) -> None:
        unsetenv(name)
        self._note(os.fsencode(name))

    def _clearenv(self) -> None:
        for name in self._data:
            self._unsetenv(name)

    def _note(self, name: bytes) -> None:
        self.changed.setdefault(name, self._data.get(name))

    def set(self, name: bytes, value: bytes | None) -> None:
        """Sets a variable for good, or removes it. Errors: ValueError, OSError."""
        if value is None:
            unsetenv(name)
            self._data.pop(name, None)
        else:
            putenv(name, value)
            self._data[name] = value

    def replace(self, old: Mapping[str, str], new: Mapping[str, str]) -> None:
        """Sets variables in the place of those that were set before. Errors: ValueError, OSError."""
        if old.keys() != new.keys():
            for gone in map(os.fsencode, old.keys() - new.keys()):
                self.set(gone, self._inherited.get(gone))
        for name, value in new.items():
            if old.get(name) != value:
                self.set(os.fsencode(name), os.fsencode(value))

    def put_back(self) -> None:
        """Undoes what anybody else has set."""
        while self.changed:
            self.set(*self.changed.popitem())


@contextmanager
def variables_read() -> Iterator[set[str]]:
    """Collects the names that are looked up in `os.environ`; none if all are, which is to copy them."""
    names: set[str] = set()
    fields = vars(environ)
    encode = fields["encodekey"]

    def noting(name: str) -> object:
        names.add(name)
        return encode(name)

    fields["encodekey"] = noting
    try:
        yield names
    finally:
        fields["encodekey"] = encode
        if OWNER in names:
            names.clear()
