"""The base class of all replicated commands. [pure]"""

from __future__ import annotations

from msgspec import Struct


class LogCommand(Struct, frozen=True, array_like=True, gc=False):
    """Base of all commands."""
