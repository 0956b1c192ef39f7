"""Imports click and urllib without the large modules of which they use next to nothing: a sixth of a short command.

For each they get a stand-in, which imports the real module when more is asked of it. No other importer sees one.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from types import ModuleType
from typing import Any


class _StandIn(ModuleType):
    def __init__(self, name: str, **known: object) -> None:
        super().__init__(name)
        vars(self).update(known)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # the import system looks for such names
            raise AttributeError(name)
        return getattr(_real(self.__name__), name)


def _withdraw(name: str) -> None:
    if isinstance(sys.modules.get(name), _StandIn):
        del sys.modules[name]


def _real(name: str) -> ModuleType:
    _withdraw(name)
    return import_module(name)


def _cleandoc(text: str) -> Any:
    """click passes the help of each option through this, and a plain line has nothing to clean."""
    return text if text.isprintable() and not text.startswith(" ") else _real("inspect").cleandoc(text)


def import_libraries() -> None:
    """Has an effect only before their first import."""
    stand_ins = [
        _StandIn("inspect", cleandoc=_cleandoc),
        _StandIn("ipaddress"),
        # click comes without translations, and so do we.
        _StandIn("gettext", gettext=str, ngettext=lambda one, many, count: one if count == 1 else many),
    ]
    if sys.version_info < (3, 12) and sys.platform == "linux" and sys.implementation.name == "cpython":
        # Here `uuid` imports the first for one call, and the second defines in Python what it then takes from C.
        stand_ins.append(_StandIn("platform", system=lambda: os.uname().sysname))
        stand_ins.append(_StandIn("datetime", datetime=import_module("_datetime").datetime))
    for stand_in in stand_ins:
        sys.modules.setdefault(stand_in.__name__, stand_in)
    try:
        import_module("click")
        import_module("urllib.parse")
    finally:
        for stand_in in stand_ins:
            _withdraw(stand_in.__name__)
