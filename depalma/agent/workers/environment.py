"""A worker's environment variables: those of the running job and task replace those of the ones before."""

from __future__ import annotations

import os
from collections.abc import Mapping
from os import environb  # by name, because a task may patch the module


class Environment:
    """The variables of this process. There is one such object."""

    def __init__(self) -> None:
        self._inherited = dict(environb)

    def set(self, name: bytes, value: bytes | None) -> None:
        """Sets a variable, or removes it. Errors: ValueError, OSError."""
        if value is None:
            environb.pop(name, None)
        else:
            environb[name] = value

    def replace(self, old: Mapping[str, str], new: Mapping[str, str]) -> None:
        """Replaces the variables `old` by `new`. Those only in `old` get their inherited value back.

        Errors: ValueError, OSError.
        """
        for gone in map(os.fsencode, old.keys() - new.keys()):
            self.set(gone, self._inherited.get(gone))
        for name, value in new.items():
            if old.get(name) != value:
                self.set(os.fsencode(name), os.fsencode(value))
