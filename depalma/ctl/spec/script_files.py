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
from itertools import pairwise
from pathlib import Path

from depalma.ctl.slurm.prologue import MPIRUN_FUNCTIONS
from depalma.ctl.spec.bash_functions import exported_functions
from depalma.ctl.spec.interpreters import BY_SUFFIX
from depalma.ctl.spec.script import Script, ScriptError
from depalma.model.jobs import Project
from depalma.model.shell_lines import shell_for

_LOOKS_BESIDE_ITSELF = re.compile(r"dirname.*\$\{?(0|BASH_SOURCE)|\$\{(0|BASH_SOURCE\S*)%|__file__")
_RUNS_APART = (
    "depalma: warning: the script is missing or different in the task's directory, "
    "so it runs from a copy and finds no files beside itself"
)
#: Small images lack `cmp`. The shell alone is slower, since it may read byte by byte.
_TAKE_EQUAL_ORIGINAL = """\
_d_equal() (
    command -v cmp >/dev/null && exec cmp -s "$1" "$2"
    exec 3<"$1" 4<"$2"
    while IFS= read -r one <&3; do
        IFS= read -r other <&4 && [ "$one" = "$other" ] || exit
    done
    ! IFS= read -r other <&4 && [ "$one" = "$other" ]
)
_d_equal "$_d_script" "$_d_original" 2>/dev/null && _d_script=$_d_original"""


def write_files(directory: Path, script: Script, before: Sequence[str] = (), project: Project | None = None) -> None:
    """Writes the script, and the file `start`, which runs the shell lines `before` and then the script.

    Errors: ScriptError.
    """
    name = re.sub(r"[\x00-\x1f\x7f\\]", "_", script.name)
    text = script.text
    if is_python(script):  # whatever it was saved as, it is UTF-8 now
        text = re.sub(r"\A(.*\n[ \t]*#.*?coding[:=][ \t]*)[-\w.]+", r"\1utf-8", text)
    (directory / "script").mkdir()
    (directory / "script" / name).write_bytes(text.encode("utf-8", "surrogateescape"))
    (directory / "script" / name).chmod(0o755)
    lines = [*before, *_placing_lines(script, name, project), *_running_lines(script, project), ""]
    (directory / "start").write_bytes(os.fsencode("\n".join(lines)))


def _placing_lines(script: Script, name: str, project: Project | None) -> Iterator[str]:
    """Yields the shell lines that choose between a script's sent copy and its original, and lead Python to its modules.

    The sent copy is safe from edits while it runs, but lacks the files beside the original. So a script that may need
    those files runs as the original, provided that the two are equal. Nobody edits the original in a project snapshot.
    """
    yield f'_d_script="$DEPALMA_SCRATCH"/.depalma/script/{shlex.quote(name)}'
    if is_python(script):
        yield 'export PYTHONPATH="$PWD${PYTHONPATH:+:$PYTHONPATH}"'
    snapshot = project if project and project.source else None
    if script.path is None or (script.for_slurm and not snapshot):
        return
    path = script.path.absolute()
    if snapshot:  # A script outside of the project is not found there.
        relative = Path(os.path.relpath(path, _local_start(snapshot)))
    else:
        relative = path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else Path(name)
    yield f'_d_original="$PWD"/{shlex.quote(relative.as_posix())}'
    needs_neighbours = _LOOKS_BESIDE_ITSELF.search(script.text) and not script.for_slurm
    if snapshot or needs_neighbours:
        yield _TAKE_EQUAL_ORIGINAL
    if needs_neighbours:
        yield f'[ "$_d_script" = "$_d_original" ] || echo {shlex.quote(_RUNS_APART)} >&2'
    if is_python(script) and len(relative.parts) > 1:
        condition = "" if snapshot else '[ -f "$_d_original" ] && '  # Otherwise the directory is a stranger's.
        yield condition + 'PYTHONPATH="${_d_original%/*}:$PYTHONPATH"'


def _local_start(project: Project) -> Path:
    """Returns the directory on this machine at whose counterpart in the project snapshot a task starts.

    That is the current one, except for the copy of a job that was submitted from another.
    """
    from depalma.client.project.edits import local_root  # Most scripts have no project.

    here, ending = Path.cwd(), Path(project.name, project.directory).parts
    root = None if here.parts[-len(ending) :] == ending else local_root(project.name)
    return here if root is None else root / project.directory


def _running_lines(script: Script, project: Project | None) -> Iterator[str]:
    """Yields the shell lines that replace the shell by the script's interpreter."""
    # Exported functions are passed by `env`, because sh drops variables with names such as `BASH_FUNC_f%%`.
    functions = [f"{name}={body}" for name, body in exported_functions(script.text, os.environ).items()]
    interpreter, prefers_bash = named_interpreter(script), False
    if project and (is_python(script) or is_for_uv(script)):  # The project's Python replaces the one after #!.
        interpreter = [project.interpreter or "python3", *_flags_of_python(interpreter)]
    elif not interpreter:
        interpreter = ["bash" if functions else shell_for(script.text)]
        prefers_bash = script.for_slurm and script.path is None and interpreter != ["bash"]
    if script.slurm and script.slurm.nodes > 1:
        functions = [*MPIRUN_FUNCTIONS, *functions]
    start = ["exec", "env", *functions] if functions else ["exec"]
    if prefers_bash:  # An image may have only sh.
        yield f'command -v bash >/dev/null && {shlex.join(start)} bash "$_d_script" "$@"'
    yield f'{shlex.join([*start, *interpreter])} "$_d_script" "$@"'


def _flags_of_python(words: Sequence[str]) -> list[str]:
    """Returns those flags after `#!` that suit any Python. Others, such as `-I`, would hide the project's modules."""
    return [
        word
        for before, word in pairwise(words)
        if re.fullmatch("-[bBOu]+|-[bBOu]*[WX].*", word) or re.fullmatch("-[bBOu]*[WX]", before)
    ]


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
    return any(re.search(r"(^|/)(python|pypy)[0-9.]*$", word) for word in named_interpreter(script))


def is_for_uv(script: Script) -> bool:
    """Returns whether a script begins like `#!/usr/bin/env -S uv run --script`."""
    return bool(re.search(r"\b(uv|pipx) (-\S+ )*run\b(?!.* (ba)?sh$)", " ".join(interpreter_of(script.text))))
