"""Keeps the bundle of user code for some modules up to date, at a bounded cost for each call."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterable
from functools import lru_cache

from depalma.shipping import import_scan
from depalma.shipping.large_data import Blob
from depalma.shipping.user_files import OwnFiles

#: Calls spend at most this share of their time on looking for edits, averaged over so many seconds.
_SHARE = 0.02
_AVERAGE_S = 0.25


class Version:
    """The user code for one call.

    It is never older than the call. In a burst of calls, it is the code at the next check for edits after the call.
    """

    def __init__(self, code: UserCode) -> None:
        self._pending: UserCode | None = code
        self._bundle: Blob | None = None

    def bundle(self) -> Blob | None:
        """Returns the bundle, after checking for edits if that was put off; None if there is no user code."""
        if (code := self._pending) is not None:
            code.look()
        return self._bundle

    def settle(self, bundle: Blob | None) -> None:
        """Fixes the bundle, once the files were checked for edits."""
        self._bundle = bundle
        self._pending = None


class UserCode:
    """The user code that some modules need. Thread-safe."""

    def __init__(self, modules: frozenset[str]) -> None:
        self.modules = modules
        self._files = OwnFiles(modules)
        self._bundle = Blob(self._files.packed()) if self._files.files else None
        self._next = Version(self)
        self._due_s = 0.0

    def version(self) -> Version:
        """Returns the version for a call that is made now."""
        version = self._next
        if time.perf_counter() >= self._due_s:
            self.look()
        return version

    def look(self) -> None:
        """Checks the files for edits, and packs a new bundle if there are any.

        The next check is put off so that checking takes at most `_SHARE` of the time.
        """
        with _lock:
            began_s = time.perf_counter()
            # Calls that come during this look belong to the next one.
            version, self._next = self._next, Version(self)
            try:
                if not self._files.is_current():
                    files = OwnFiles(self.modules)
                    if not files.has_files_of(self._files):
                        self._bundle = Blob(files.packed()) if files.files else None
                    self._files = files
            finally:
                version.settle(self._bundle)
            pause_s = min(_AVERAGE_S, (time.perf_counter() - began_s) / _SHARE)
            self._due_s = min(max(self._due_s, time.perf_counter() - _AVERAGE_S), time.perf_counter()) + pause_s

    def for_calls(self, pickles: Iterable[bytes]) -> UserCode:
        """Returns the user code for these pickled calls.

        If the code imports by computed names, the modules that texts in the pickles name are added.
        """
        if not (importable := self._files.importable):
            return self
        names = {name for data in pickles for name in import_scan.in_pickle(data)} - self.modules
        tops = {name: name.partition(".")[0] for name in names}
        named = {name for name, top in tops.items() if top in importable or _begins_one(top, importable)}
        return user_code(self.modules | named) if named else self


def _begins_one(pattern: str, names: Iterable[str]) -> bool:
    """Returns whether `pattern` ends with `*`, and some name begins with the rest of it."""
    return pattern.endswith("*") and any(name.startswith(pattern[:-1]) for name in names)


@lru_cache(maxsize=32)
def user_code(modules: frozenset[str]) -> UserCode:
    """Returns the user code of these modules, the same object for all calls that name them."""
    return UserCode(modules)


def _after_fork() -> None:
    """Gives a forked child a new lock, since another thread of its parent may have held the inherited one."""
    global _lock
    _lock = threading.RLock()


_lock = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
