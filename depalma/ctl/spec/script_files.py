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
_IMPORT = re.compile(r"(?m)(?:^|[;:])[ \t]*(?:from[ \t]+(\w+)|import[ \t]+([\w., \t]+))")
_RUNS_APART = "in the task's directory the script is missing, edited or in Windows' format, so it runs from a copy"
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
    """Yields the shell lines that choose between a script's sent copy and its original.

    The sent copy is safe from edits while it runs, but lacks the files beside the original. So a script that may need
    those files runs as the original, provided that the two are equal. Nobody edits the original in a project snapshot.
    """
    yield f'_d_script="$DEPALMA_SCRATCH"/.depalma/script/{shlex.quote(name)}'
    snapshot = project if project and project.source else None
    if script.path is None or (script.for_slurm and not snapshot):
        return
    path = Path(os.path.abspath(script.path))
    start = _local_start(snapshot, path) if snapshot else Path.cwd()
    # A script outside of the project is not found in its snapshot.
    is_within_reach = snapshot or script.path.absolute().is_relative_to(start)
    relative = Path(os.path.relpath(path, start) if is_within_reach else name)
    yield f'_d_original="$PWD"/{shlex.quote(relative.as_posix())}'
    looks_beside_itself = _LOOKS_BESIDE_ITSELF.search(script.text) and not script.for_slurm
    modules = _modules_in(path.parent) - {path.stem} if is_python(script) and path.parent != start else set()
    imports_neighbour = not modules.isdisjoint(_imported_names(script.text))
    if snapshot or looks_beside_itself or imports_neighbour:
        yield _TAKE_EQUAL_ORIGINAL
    if looks_beside_itself:
        yield _warning_line("finds no files beside itself")
    elif imports_neighbour and (rivals := modules & _modules_in(start)):
        yield _warning_line(f"prefers that directory's modules to those beside it, such as {min(rivals)}")
    if snapshot and is_python(script):  # The working directory will come before it, since child processes inherit both.
        yield 'export PYTHONPATH="${_d_original%/*}${PYTHONPATH:+:$PYTHONPATH}"'


def _warning_line(consequence: str) -> str:
    """Returns the shell line that warns unless a script runs as its original."""
    warning = f"depalma: warning: {_RUNS_APART} and {consequence}"
    return f'[ "$_d_script" = "$_d_original" ] || echo {shlex.quote(warning)} >&2'


def _modules_in(directory: Path) -> set[str]:
    """Returns the names that Python could import from a directory; none if it cannot be listed."""
    try:
        with os.scandir(directory) as entries:
            names = {one.name.removesuffix(".py") for one in entries if one.name.endswith(".py") or one.is_dir()}
    except OSError:
        return set()
    return {name for name in names if name.isidentifier() and not name.startswith("__")}


def _imported_names(text: str) -> Iterator[str]:
    """Yields the top-level modules that a text imports. It is not parsed, since it may be for a newer Python."""
    for source, listed in _IMPORT.findall(text):
        yield from re.findall(r"(?:^|,)\s*(\w+)", source or listed)


def _local_start(project: Project, script: Path) -> Path:
    """Returns the directory on this machine at whose counterpart in the project snapshot a task starts.

    That is the current one, except outside of the project and for the copy of a job that was submitted elsewhere.
    A project records only the name of its directory, which a package inside it often has too.
    """
    starts = [root / project.directory for root in script.parents if root.name == project.name]
    return starts[-1] if starts and Path.cwd() not in starts else Path.cwd()


def _running_lines(script: Script, project: Project | None) -> Iterator[str]:
    """Yields the shell lines that replace the shell by the script's interpreter."""
    if is_python(script):
        yield 'export PYTHONPATH="$PWD${PYTHONPATH:+:$PYTHONPATH}"'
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
