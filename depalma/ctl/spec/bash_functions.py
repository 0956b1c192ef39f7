"""Lets the functions of Bash's `export -f` travel with a command, as they would reach it at home. [pure]"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

#: What the function `module` of Lmod and Environment Modules cannot do without.
_OF_MODULES = ("LMOD_", "MODULEPATH", "MODULESHOME", "MODULES_CMD")
#: Marks the functions that Depalma gives a Slurm script, which are of no use to another job.
_OURS = "$DEPALMA_SCRATCH/.depalma/"


def exported_functions(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that hold the exported functions."""
    wanted = ("BASH_FUNC_", *(_OF_MODULES if "BASH_FUNC_module%%" in environ else ()))
    found = {name: value for name, value in environ.items() if name.startswith(wanted) and _OURS not in value}
    return {name: value for name, value in found.items() if not re.search("[\ud800-\udfff]", value)}  # only UTF-8


def with_functions(spec: dict[str, Any], environ: Mapping[str, str]) -> dict[str, Any]:
    """Returns the spec with the exported functions, and with Bash if its program is one of them.

    An image gets none, since those of a system, such as `which`, are made for that system's programs. A Slurm script
    gets them by its --export.
    """
    functions = {} if spec.get("slurm_script") or spec.get("image") else exported_functions(environ)
    if not functions:
        return spec
    is_function = "argv" in spec and not spec.get("script") and f"BASH_FUNC_{spec['argv'][0]}%%" in functions
    return spec | {"env": functions | spec.get("env", {})} | ({"shell": "bash"} if is_function else {})
