"""Lets the functions of bash's `export -f` travel with the work that names them. [pure]"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

#: What the function `module` of Lmod and Environment Modules cannot do without.
_OF_MODULES = ("LMOD_", "MODULEPATH", "MODULESHOME", "MODULES_CMD")


def exported_functions(text: str, environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the `BASH_FUNC_` variables of the exported functions that a text names, directly or through another."""
    left = {name: body for name, body in environ.items() if name.startswith("BASH_FUNC_")}
    found, texts = {}, [text]
    while texts and left:
        words = set(re.findall(r"[\w:.-]+", texts.pop()))
        for name in [name for name in left if name.removeprefix("BASH_FUNC_").rstrip("%()") in words]:
            found[name] = left.pop(name)
            texts.append(found[name])
    if "BASH_FUNC_module%%" in found:
        found |= {name: value for name, value in environ.items() if name.startswith(_OF_MODULES)}
    return found


def with_functions(spec: dict[str, Any], environ: Mapping[str, str]) -> dict[str, Any]:
    """Returns the spec with the exported bash functions that its command names, changed so that bash runs it.

    The spec of a script is returned as it is, since script_files.py passes the functions in the script's start file.
    """
    line, argv = spec.get("line", ""), spec.get("argv", ())
    functions = {} if spec.get("script") else exported_functions(line or " ".join(argv), environ)
    if not functions:
        return spec
    needs_bash = line or f"BASH_FUNC_{argv[0]}%%" in functions
    return spec | {"env": functions | spec.get("env", {})} | ({"shell": "bash"} if needs_bash else {})
