"""A worker's environment variables: sets those of a task, and takes back what the task has set."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import takewhile
from os import environ, environb, unsetenv  # by name, because a task may patch the module

#: Variables that differ between the tasks of one worker.
PER_TASK_VARIABLES = frozenset({
    "DEPALMA_JOB_ID", "DEPALMA_TASK_INDEX", "DEPALMA_ATTEMPT", "DEPALMA_FENCE", "DEPALMA_SCRATCH", "DEPALMA_CPUS",
    "DEPALMA_PARENT", "DEPALMA_ALTERNATIVE", "DEPALMA_GANG_RANK", "DEPALMA_GANG_SIZE", "DEPALMA_GANG_HOSTS",
    "DEPALMA_JOB_USER", "DEPALMA_AGENT_SOCKET", "DEPALMA_CHECKPOINT",
})  # fmt: skip
#: These differ only between tasks with GPUs, each of which has a process of its own.
GPU_VARIABLES = frozenset({
    "DEPALMA_GPUS", "DEPALMA_GPU_UUIDS", "DEPALMA_GPU_SHARE",
    "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES",
})  # fmt: skip
#: These differ only between the tasks of jobs over several hosts, each of which has a process of its own.
RANK_VARIABLES = frozenset({
    "RANK", "NODE_RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT",
    "DEPALMA_GANG_ADDRESSES", "DEPALMA_GANG_PORTS", "DEPALMA_GANG_INTERFACE",
})  # fmt: skip
#: Tasks and libraries set these for the programs that they start, and not to configure an import.
SEARCH_PATH_VARIABLES = frozenset({"PATH", "LD_LIBRARY_PATH", "PYTHONPATH"})

#: See environ(7). Child processes inherit this list, and `os.putenv` changes it without `os.environ` knowing.
_C_ENVIRON = ctypes.POINTER(ctypes.c_char_p).in_dll(ctypes.CDLL(None), "environ")

#: Entries of the form `NAME=VALUE`, by name.
Entries = dict[bytes, bytes]


class Environment:
    """The variables of this process. There is one such object."""

    def __init__(self) -> None:
        self._inherited = dict(environb)
        self._clean = current_entries()
        self._was_put_back = False  #: some task has changed a variable

    def set(self, name: bytes, value: bytes | None) -> None:
        """Sets a variable for all later tasks, or removes it. Errors: ValueError, OSError."""
        if value is None:
            unsetenv(name)
            environb.pop(name, None)
            self._clean.pop(name, None)
        else:
            environb[name] = value
            self._clean[name] = name + b"=" + value

    def replace(self, old: Mapping[str, str], new: Mapping[str, str]) -> None:
        """Replaces the variables `old` by `new`. Those only in `old` get their inherited value back.

        Errors: ValueError, OSError.
        """
        for gone in map(os.fsencode, old.keys() - new.keys()):
            self.set(gone, self._inherited.get(gone))
        for name, value in new.items():
            if old.get(name) != value:
                self.set(os.fsencode(name), os.fsencode(value))

    def set_by_task(self, entries: Entries) -> list[str]:
        """Returns the names in which these entries differ from the clean ones."""
        return [os.fsdecode(name) for name in differing_names(entries, self._clean)]

    def accept_since(self, before: Entries) -> None:
        """Adds the variables that have changed since `before` to the clean state."""
        now = current_entries()
        for name in differing_names(now, before):
            self.set(name, _value(now, name))

    def seems_clean(self) -> bool:
        """A quick guess: no task has ever changed a variable, and the last one has added or removed none."""
        return not self._was_put_back and len(environb) == len(self._clean)

    def put_back(self) -> None:
        """Restores the clean variables after a task, including those changed through `os.putenv` or native code."""
        if _entry_list() == list(self._clean.values()):
            return
        self._was_put_back = True
        for name in differing_names(current_entries(), self._clean):
            self.set(name, _value(self._clean, name))
        self._clean = current_entries()  # The order may have changed, and the comparison above depends on it.


def _entry_list() -> list[bytes]:
    if not _C_ENVIRON:  # `clearenv` leaves a null pointer.
        return []
    return list(takewhile(bool, _C_ENVIRON))  # type: ignore[arg-type]


def current_entries() -> Entries:
    """Returns the variables that a child process would get now."""
    return {entry.partition(b"=")[0]: entry for entry in _entry_list()}


def differing_names(one: Entries, other: Entries) -> set[bytes]:
    """Returns the names that only one side has, or that have two values."""
    return {name for name, _ in one.items() ^ other.items()}


def _value(entries: Entries, name: bytes) -> bytes | None:
    return entries[name].partition(b"=")[2] if name in entries else None


class _ObservedEnviron(type(environ)):  # type: ignore[misc]
    """The class of `os.environ` during an import, which records the names used. Python has no audit event for that."""

    used: set[str]
    listed: dict[str, str]
    on_change: Callable[[str], None]

    def __iter__(self) -> Iterator[str]:
        """Yields the names and remembers each object, so that `__getitem__` can tell a full copy from a real lookup."""
        for name in super().__iter__():
            self.listed[name] = name
            yield name

    def __getitem__(self, name: str) -> object:
        # A name that came from iterating belongs to a copy of all variables, as for a child process.
        # `subprocess` also tries b"PATH", which `os.environ` refuses.
        if isinstance(name, str) and self.listed.get(name) is not name:
            self.used.add(name)
        return super().__getitem__(name)

    def __setitem__(self, name: str, value: str) -> None:
        old_value = self.get(name)
        super().__setitem__(name, value)
        self.used.add(name)
        if value != old_value:
            _ObservedEnviron.on_change(name)

    def __delitem__(self, name: str) -> None:
        super().__delitem__(name)
        _ObservedEnviron.on_change(name)


@contextmanager
def variables_used(on_change: Callable[[str], None] = lambda name: None) -> Iterator[set[str]]:
    """Collects the names that the block looks up or sets in `os.environ`, and reports each that changes."""
    _ObservedEnviron.on_change = on_change
    _ObservedEnviron.used, _ObservedEnviron.listed = set(), {}
    plain_class = type(environ)
    environ.__class__ = _ObservedEnviron
    try:
        yield _ObservedEnviron.used
    finally:
        environ.__class__ = plain_class
