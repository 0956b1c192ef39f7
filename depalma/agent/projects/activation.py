"""The variables that the packages of a conda environment set when it is activated, such as `CUDA_HOME` or `CC`.

The installer runs the scripts once, in the user's sandbox, and stores what they have changed, in the format of
`env -0`. The agent gives those variables to tasks.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path

from depalma.agent.launch.variables import Source, Variables
from depalma.common.files.package_files import PackageProblem, run_tool

#: Scripts extend these lists of directories, so only what they have added is stored.
_SEARCH_PATHS = ("PATH", "LD_LIBRARY_PATH", "PYTHONPATH")
_OF_THE_SHELL = ("_", "SHLVL", "PWD", "OLDPWD")
#: As with conda, a command that fails in a script does not stop the activation.
_RUN_SCRIPTS = """
for depalma_script in "$CONDA_PREFIX"/etc/conda/activate.d/*.sh; do
  [ -f "$depalma_script" ] && . "$depalma_script"
done
/usr/bin/env -0 >"$0"
"""


def activate(environment: Path) -> dict[str, str]:
    """Runs the activation scripts, and returns what they have set. Errors: PackageProblem, OSError, ValueError."""
    variables = {"CONDA_PREFIX": str(environment), "PATH": f"{environment}/bin:{os.environ['PATH']}"}
    for file in sorted(environment.glob("etc/conda/env_vars.d/*.json")):
        variables |= json.loads(file.read_bytes())
    with tempfile.NamedTemporaryFile() as output:
        try:
            run_tool(shutil.which("bash") or "sh", "-c", _RUN_SCRIPTS, output.name, variables=variables)
        except PackageProblem as error:
            raise PackageProblem(f"a script in the conda environment's activate.d has failed\n{error}") from None
        after = decode(output.read())
    if not after:
        raise PackageProblem("a script in the conda environment's activate.d has ended the shell")

    ignored = (*_OF_THE_SHELL, "NO_COLOR")  # `run_tool` sets the latter.
    changed = {name: value for name, value in after.items() if value != os.environ.get(name) and name not in ignored}
    for name in changed.keys() & _SEARCH_PATHS:
        before = ["", *os.environ.get(name, "").split(os.pathsep)]
        changed[name] = os.pathsep.join(one for one in changed[name].split(os.pathsep) if one not in before)
    return changed


def apply(activated: Mapping[str, str], variables: Variables) -> None:
    """Adds what `activate` has returned to the variables of a process."""
    for name, value in activated.items():
        if name in _SEARCH_PATHS:
            variables.prepend(Source.ACTIVATION, name, *dict.fromkeys(value.split(os.pathsep)))
        else:
            variables.set(Source.ACTIVATION, {name: value})


def encode(variables: Mapping[str, str]) -> bytes:
    """Returns the stored form of variables."""
    return os.fsencode("".join(f"{name}={value}\0" for name, value in variables.items()))


def decode(data: bytes) -> dict[str, str]:
    """Returns stored variables. Any bytes give valid ones, which matters because tasks can write to the file."""
    entries = (entry.partition("=") for entry in os.fsdecode(data).split("\0")[:-1])
    return {name: value for name, _, value in entries if name}
