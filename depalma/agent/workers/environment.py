"""A worker's environment variables: those of the running job and task replace those of the ones before."""

from __future__ import annotations

import os
from collections.abc import Mapping
from os import environb  # by name, because a task may patch the module

from depalma.common.own_variables import given_to_worker


class Environment:
    """The variables of this process. There is one such object."""

    def __init__(self) -> None:
        self._inherited = dict(environb)
        given_to_worker.update(environb)

    def set(self, name: bytes, value: bytes | None) -> None:
        """Sets a variable, or removes it. Errors: ValueError, OSError."""
        if value is None:
            environb.pop(name, None)
            given_to_worker.pop(name, None)
        else:
            environb[name] = given_to_worker[name] = value

    def replace(self, old: Mapping[str, str | None], new: Mapping[str, str | None]) -> None:
        """Replaces the variables `old` by `new`, where None removes one. Those only in `old` are inherited again.

        Errors: ValueError, OSError.
        """
        for gone in map(os.fsencode, old.keys() - new.keys()):
            self.set(gone, self._inherited.get(gone))
        for name, value in new.items():
            if name not in old or old[name] != value:
                self.set(os.fsencode(name), None if value is None else os.fsencode(value))
