"""The base class of all replicated commands. [pure]"""

from __future__ import annotations

from typing import ClassVar

from msgspec import Struct

from depalma.model.features import LEVEL_0_1


class LogCommand(Struct, frozen=True, array_like=True, gc=False):
    """Base of all commands."""

    #: The feature level that introduced this kind of command. A master of a lower level stops when it reads one.
    since: ClassVar[int] = LEVEL_0_1

    def needed_level(self) -> int:
        """Returns the feature level that all masters must have before this command is proposed."""
        return self.since
