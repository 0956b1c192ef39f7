"""The names of a job's ports, and how a task learns their numbers. [pure]"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from depalma.model.text.characters import ascii_upper, is_ascii_digits

MAX_PORTS = 8
HIGHEST_PORT = 65_535
#: In `share` and `readers`, this stands for every user.
ALL_USERS = "all"
MAX_GUESTS = 100
#: The tag of the jobs that `depalmactl notebook` starts, and the port of their JupyterLab.
NOTEBOOK_TAG, NOTEBOOK_PORT = "depalma-notebook", "notebook"

_NAME = r"[A-Za-z][A-Za-z0-9_-]{0,31}"
#: `${port}` is a variable of the shell.
_PLACEHOLDER = rf"(?<!\$)\{{port(?::({_NAME}))?\}}"


def variable_of(name: str) -> str:
    """Returns the variable that holds a port's number, such as DEPALMA_PORT_WEB."""
    return f"DEPALMA_PORT_{ascii_upper(name).replace('-', '_')}"


def port_number(text: str) -> int | None:
    """Returns the number of a TCP port; None if the text is not one."""
    return int(text) if re.fullmatch(r"[1-9][0-9]{0,4}", text) and int(text) <= HIGHEST_PORT else None


def unmet_rule(names: Sequence[str], argv: Sequence[str]) -> str:
    """Checks the names of a job's ports against its command. Returns the rule that they break; empty if none."""
    if not names:
        return ""
    if len(names) > MAX_PORTS:
        return f"at most {MAX_PORTS} ports"
    if any(is_ascii_digits(name[:1]) for name in names):
        return "names such as web; the host chooses the number, and puts it where the command has {port}"
    if not all(re.fullmatch(_NAME, name) for name in names):
        return "names of up to 32 letters, digits, '_' and '-' that begin with a letter"
    if len(set(map(variable_of, names))) < len(names):
        return "names that give different variables"
    for word in argv:
        used_names: list[str] = re.findall(_PLACEHOLDER, word)
        for used in used_names:
            if used and used not in names:
                return f"names that include {used}, since the command has {{port:{used}}}"
    return ""


def with_numbers(argv: Sequence[str], ports: Mapping[str, int]) -> Sequence[str]:
    """Returns a command with the first port in place of `{port}`, and the named one in place of `{port:NAME}`."""
    if not ports:
        return argv
    first = next(iter(ports))
    return [re.sub(_PLACEHOLDER, lambda found: str(ports[found[1] or first]), word) for word in argv]
