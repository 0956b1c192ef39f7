"""Writes the files by which a host runs a script.

The script is sent among the job's inputs, and lies in the scratch directory:

```
.depalma/start          what /bin/sh runs; it becomes the script's interpreter
.depalma/script/NAME
.depalma/slurm/         for a Slurm script: srun and its like
```
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from depalma.ctl.slurm.prologue import MPIRUN_FUNCTIONS, SLURM_FUNCTIONS
from depalma.ctl.spec.bash_functions import exported_functions
from depalma.ctl.spec.interpreters import BY_SUFFIX
from depalma.ctl.spec.script import Script, ScriptError
from depalma.ctl.spec.script_place import placing_lines
from depalma.model.attempts.shell_variables import DEFINE_EXEC, EXEC
from depalma.model.jobs import Project
from depalma.model.software.images import IMAGE_PYTHON

#: A word after `#!` that names Python, and is no assignment for `env`.
_PYTHON = re.compile(r"^(?!\w+=)(.*/)?(python|pypy)[0-9.]*$")
_LOGIN_OPTION = re.compile(r"--login|-[a-z]*l[a-z]*")
#: The words of a first line such as `uv run --script` whose work the job's environment does.
_PLAIN_UV = re.compile(r"(.*/)?(uv|pipx)|run|-[qs]+|--(script|quiet|no-project|locked|frozen)")


def write_files(
    directory: Path,
    script: Script,
    before: Sequence[str] = (),
    project: Project | None = None,
    cwd: str = "",
    *,
    in_image: bool = False,
) -> None:
    """Writes the script, and the file `start`, which runs the shell lines `before` and then the script.

    `cwd` is that of the job. Errors: ScriptError.
    """
    name = re.sub(r"[\x00-\x1f\x7f\\]", "_", script.name)
    text = script.text
    if is_python(script):  # whatever it was saved as, it is UTF-8 now
        text = re.sub(r"\A(.*\n[ \t]*#.*?coding[:=][ \t]*)[-\w.]+", r"\1utf-8", text)
    (directory / "script").mkdir()
    (directory / "script" / name).write_bytes(text.encode("utf-8", "surrogateescape"))
    (directory / "script" / name).chmod(0o755)
    placing = placing_lines(script, name, project, cwd, is_python=is_python(script) or is_for_uv(script))
    lines = [*before, *placing, DEFINE_EXEC, *_running_lines(script, project, in_image=in_image), ""]
    (directory / "start").write_bytes(os.fsencode("\n".join(lines)))


def _running_lines(script: Script, project: Project | None, *, in_image: bool) -> Iterator[str]:
    """Yields the shell lines that replace the shell by the script's interpreter. Errors: ScriptError."""
    # Exported functions are passed by `env`, because sh drops variables with names such as `BASH_FUNC_f%%`.
    exports = script.slurm.values.get("export", "ALL") if script.slurm else "ALL"
    has_functions = not in_image and "ALL" in exports.upper().split(",")
    functions = [f"{name}={body}" for name, body in exported_functions(os.environ if has_functions else {}).items()]
    if script.slurm and script.slurm.nodes > 1:
        functions = [*MPIRUN_FUNCTIONS, *functions]
    named = named_interpreter(script)
    if script.slurm and any(map(_LOGIN_OPTION.fullmatch, named)):
        functions = [*SLURM_FUNCTIONS, *functions]
    start = [EXEC, "env", *functions] if functions else [EXEC]

    def running(interpreter: Sequence[str]) -> str:
        return f'{shlex.join([*start, *interpreter])} "$_d_script" "$@"'

    if not named:
        yield f"command -v bash >/dev/null && {running(['bash'])}"
        yield running(["/bin/sh"])
    elif project and is_for_uv(script):
        yield running(_without_uv(named, project.interpreter or "python3"))
    elif project and (python := next(filter(_PYTHON.search, named), "")):
        if project.interpreter == IMAGE_PYTHON != python:  # No Python was chosen, and the image may have this one.
            yield f"command -v {shlex.quote(python)} >/dev/null && {running(named)}"
        own = [(project.interpreter or "python3") if word == python else word for word in named]
        yield running(own[1:] if own[0].endswith("/env") and named[1] == python else own)  # An image may lack `env`.
    else:
        yield running(named)


def _without_uv(words: Sequence[str], python: str) -> list[str]:
    """Returns the words after `#!` with the job's Python in place of `uv run`. Errors: ScriptError."""
    at = next(at for at, word in enumerate(words) if os.path.basename(word) in ("uv", "pipx"))
    if others := [word for word in words[at:] if not _PLAIN_UV.fullmatch(word)]:
        remedy = "name packages in the script's metadata or with --with, and the Python with --python"
        raise ScriptError(f"line 1: the job's Python runs the script, and cannot honour {shlex.join(others)}; {remedy}")
    is_plain = all(word.endswith("/env") or word == "-S" for word in words[:at])
    return [python] if is_plain else [*words[:at], python]


def interpreter_of(text: str) -> list[str]:
    """Returns the words after `#!`; none without such a line. Errors: ScriptError."""
    first = text.lstrip().partition("\n")[0]
    try:
        words = shlex.split(first[2:]) if first.startswith("#!") else []
    except ValueError as error:
        raise ScriptError(f"line 1: {error}") from error
    if first.startswith("#!") and not words:
        raise ScriptError("line 1: no interpreter after #!")
    return words


def named_interpreter(script: Script) -> list[str]:
    """Returns the interpreter that the script's first line or its suffix names, if any."""
    by_suffix = BY_SUFFIX.get(os.path.splitext(script.name)[1].lower(), "")
    return interpreter_of(script.text) or by_suffix.split()


def is_python(script: Script) -> bool:
    """Returns whether the interpreter of a script is Python."""
    return any(map(_PYTHON.search, named_interpreter(script)))


def is_for_uv(script: Script) -> bool:
    """Returns whether a script begins like `#!/usr/bin/env -S uv run --script`."""
    return bool(re.search(r"(^|[ /])(uv|pipx) (-\S+ )*run\b(?!.* (ba)?sh$)", " ".join(interpreter_of(script.text))))
