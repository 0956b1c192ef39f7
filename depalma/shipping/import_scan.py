"""Finds the modules that code may import, wherever in it the import stands. Too many names do no harm.

A name that ends with `*` stands for all that begin like it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from types import CodeType

#: Among the names: the code computes names of modules, so texts in its calls may be such names.
COMPUTED = "?"
#: Their functions take the name of a module as a text.
IMPORTING_MODULES = frozenset({"importlib", "importlib.resources", "importlib.resources._common", "pkgutil", "runpy"})
_IMPORTERS = ("import_module", "__import__", "importorskip")
# Not `ast`, which takes a second for a package of 100,000 lines.
_STATEMENT = (
    r"(?m)(?:^|[;:])[ \t]*(?:lazy[ \t]+)?(?:from[ \t]*([\w.]+)[ \t]*)?\bimport\b[ \t]*"
    r"(\((?:[\w\s,]|#.*+)*+\)|[^\n;#]*)"
)
_QUOTED = r"""["'](\w[\w.]*)(?=["'{%:])"""
_PICKLED = rb"(?s)\x8c.([A-Za-z_][\w.]*)[\x94{%:]"


def in_source(source: str, package: str) -> set[str]:
    """Returns the names of the modules that a source file may import.

    Relative imports are resolved within `package`.
    """
    found: set[str] = set()
    for origin, listed in re.findall(_STATEMENT, source.replace("\\\n", " ")):
        names = [part.split()[0] for part in re.sub(r"#.*|[()]", "", listed).split(",") if part.strip()]
        found.update(_from(origin, names, package) if origin else (name for name in names if _is_name(name)))
    if any(word in source for word in _IMPORTERS) or not found.isdisjoint(IMPORTING_MODULES):
        found |= {COMPUTED, *_as_names(re.findall(_QUOTED, source))}
    return found


@lru_cache(maxsize=1024)
def in_code(code: CodeType, package: str) -> frozenset[str]:
    """Returns the names of the modules that a compiled function, or one nested in it, may import."""
    import dis

    found = {COMPUTED} if any(word in code.co_names for word in _IMPORTERS) else set()
    if dis.opmap["IMPORT_NAME"] in code.co_code[::2]:
        steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
        for level, names, step in zip(steps, steps[1:], steps[2:], strict=False):
            if step.opname == "IMPORT_NAME":
                found.update(_from("." * level.argval + step.argval, names.argval or (), package))
    return frozenset(found.union(*(in_code(one, package) for one in code.co_consts if isinstance(one, CodeType))))


def in_pickle(data: bytes) -> set[str]:
    """Returns the short texts in a pickle that look like names of modules."""
    return _as_names(word.decode() for word in re.findall(_PICKLED, data))


def _from(origin: str, names: Iterable[str], package: str) -> list[str]:
    """Returns the modules that `from origin import names` may load: the origin, and each name as its submodule."""
    if level := len(origin) - len(origin.lstrip(".")):
        if not package:
            return []
        origin = f"{package.rsplit('.', level - 1)[0]}.{origin[level:]}".rstrip(".")
    return [name for name in (origin, *(f"{origin}.{name}" for name in names)) if _is_name(name)]


def _as_names(texts: Iterable[str]) -> set[str]:
    """Returns the texts that could be names of modules.

    Those that end like `plugin_` or `plugins.` become prefix patterns.
    """
    names = (text for text in texts if text.strip("_") and not text.startswith("__") and _is_name(text.rstrip(".")))
    return {f"{name}*" if name.endswith(("_", ".")) else name for name in names}


def _is_name(text: str) -> bool:
    return all(part.isidentifier() for part in text.split("."))
