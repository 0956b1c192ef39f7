"""Names of functions in synced code, `pkg.mod:qualname`: making them and finding what they name. [pure]

Standard library only, and little of it: every worker imports this.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Callable, Iterable
from typing import Any

_NAME = re.compile(r"^[A-Za-z_]\w*(\.[A-Za-z_]\w*)*:[A-Za-z_]\w*(\.[A-Za-z_]\w*)*$")


def name_of(function: Callable[..., Any] | str) -> str:
    """Returns `pkg.mod:qualname`. Errors: ValueError if the function cannot be found by name elsewhere."""
    if isinstance(function, str):
        if not _NAME.fullmatch(function):
            raise ValueError(f"function: {function!r} given; allowed: 'package.module:name'")
        return function
    module = getattr(function, "__module__", None)
    text = f"{module}:{getattr(function, '__qualname__', '')}"
    if not module or module == "__main__" or not _NAME.fullmatch(text):
        raise ValueError(f"{function!r} cannot be found by name on another host; it must be in a module of synced code")
    return text


def find(name: str) -> Callable[..., Any]:
    """Returns the function `pkg.mod:qualname`. Errors: ImportError, AttributeError."""
    module, _, path = name.partition(":")
    found: Any = importlib.import_module(module)
    for part in path.split("."):
        found = getattr(found, part)
    function: Callable[..., Any] = found
    return function


def check_module_names(names: Iterable[str]) -> None:
    """Refuses what `import` could not take. Errors: ValueError."""
    for name in names:
        if not all(part.isidentifier() for part in name.split(".")):
            raise ValueError(f"{name!r} given; allowed: names of modules, such as sklearn.tree")
