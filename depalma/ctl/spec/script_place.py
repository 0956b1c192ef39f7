"""Decides whether a script runs as its sent copy or as its original, and leads Python to the modules beside it.

The copy is safe from edits while it runs, but lacks the files beside the original. So a script that needs those files
runs as the original, provided that the two are equal. Nobody edits the original in a project snapshot.

That includes imports. PYTHONPATH is no true substitute for the script's directory, since child programs inherit it.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from depalma.ctl.spec.script import Script
from depalma.ctl.spec.script_imports import imported_from, may_import_neighbours, warning_of_hidden_packages
from depalma.model.jobs import Project

_LOOKS_BESIDE_ITSELF = re.compile(r"dirname.*\$\{?(0|BASH_SOURCE)|\$\{(0|BASH_SOURCE\S*)%|__file__")
_RUNS_APART = "in the task's directory the script is missing, edited or in Windows' format, so it runs from a copy"
#: Small images lack `cmp`, and a small limit of processes has no room for it (model/shell_variables.py). The shell
#: alone is slower, since it may read byte by byte.
_TAKE_EQUAL_ORIGINAL = """\
_d_equal() {
    if [ -z "${DEPALMA_FEW_PROCESSES-}" ] && command -v cmp >/dev/null; then cmp -s "$1" "$2"; return; fi
    {
        while IFS= read -r _d_one <&3; do
            IFS= read -r _d_other <&4 && [ "$_d_one" = "$_d_other" ] || return
        done
        ! IFS= read -r _d_other <&4 && [ "$_d_one" = "$_d_other" ]
    } 3<"$1" 4<"$2"
}
[ -r "$_d_original" ] && _d_equal "$_d_script" "$_d_original" 2>/dev/null && _d_script=$_d_original"""


def placing_lines(
    script: Script, name: str, project: Project | None, cwd: str, *, python: str, is_for_uv: bool
) -> Iterator[str]:
    """Yields the shell lines that set `_d_script` to the file to run. `name` is that of the sent copy.

    `python` is the interpreter, if it is a Python script.
    A script for uv does not import from the working directory, which could hide the packages that it pins.
    """
    yield f'_d_script="$DEPALMA_SCRATCH"/.depalma/script/{shlex.quote(name)}'
    snapshot = project if project and project.source else None
    if script.path is None or (script.for_slurm and not snapshot):
        if python and script.for_slurm:
            yield from _warnings_for_slurm(python, script, cwd)
        if python:
            yield _importing_line("$PWD")
        return
    path = _absolute(script.path)
    start = _local_start(snapshot, path) if snapshot else _start_without_snapshot(cwd, path)
    # A script outside of the project is not found in its snapshot.
    is_within_reach = snapshot or not script.path.is_absolute() or path.is_relative_to(start)
    relative = Path(os.path.relpath(path, start) if is_within_reach else name)
    yield f'_d_original="$PWD"/{shlex.quote(relative.as_posix())}'

    looks_beside_itself = _LOOKS_BESIDE_ITSELF.search(script.text) and not script.for_slurm
    real = path.resolve()
    lacks_own_directory = real.parent != start if python else is_for_uv
    imports_neighbours = lacks_own_directory and may_import_neighbours(script.text, real, start)
    if snapshot or looks_beside_itself or imports_neighbours:
        yield _TAKE_EQUAL_ORIGINAL
    if looks_beside_itself:
        yield _warning_line("finds no files beside itself")
    if not snapshot and _is_elsewhere(cwd, start):
        needs_modules = (python or is_for_uv) and may_import_neighbours(script.text, real, start)
        if needs_modules or looks_beside_itself:
            warning = f"the script is outside of {cwd}, and gets the modules and files there, not those beside it"
            yield f"echo depalma: warning: {shlex.quote(warning)} >&2"
    if python:
        yield from warning_of_hidden_packages(python, script.text, start, real.parent)
    if python and snapshot:
        yield _importing_line("$PWD:${_d_original%/*}")
    elif python:
        yield _importing_line("$PWD")
    if imports_neighbours:
        yield _warning_line("finds the modules beside it only by PYTHONPATH, which also holds for its child programs")
        beside = os.path.relpath(real.parent, start)
        yield f'_d_beside="$PWD"/{shlex.quote(Path(beside).as_posix())}'
        yield f'[ "$_d_script" = "$_d_original" ] || {_importing_line("$_d_beside")}'


def _warnings_for_slurm(python: str, script: Script, cwd: str) -> Iterator[str]:
    """Yields the shell lines that warn if a Slurm script's working directory hides a package or a neighbour."""
    start = Path(cwd) if os.path.isabs(cwd) and os.path.isdir(cwd) else Path.cwd()
    yield from warning_of_hidden_packages(python, script.text, start, None)
    own = script.path.resolve().parent if script.path else None
    if own and own != start.resolve() and imported_from(own, script.text) & imported_from(start, script.text):
        yield "echo depalma: warning: the script imports the modules of its working directory, not those beside it >&2"


def _importing_line(directories: str) -> str:
    """Returns the shell line that puts directories first in PYTHONPATH."""
    return f'export PYTHONPATH="{directories}${{PYTHONPATH:+:$PYTHONPATH}}"'


def _absolute(path: Path) -> Path:
    """Returns a path that begins like `Path.cwd()` if it can, since a shell's `$PWD` may lead through a link."""
    real = path.parent.resolve() / path.name
    return real if path.is_absolute() and real.is_relative_to(Path.cwd()) else Path(os.path.abspath(path))


def _warning_line(consequence: str) -> str:
    """Returns the shell line that warns unless a script runs as its original."""
    warning = f"depalma: warning: {_RUNS_APART} and {consequence}"
    return f'[ "$_d_script" = "$_d_original" ] || echo {shlex.quote(warning)} >&2'


def _start_without_snapshot(cwd: str, script: Path) -> Path:
    """Returns the job's directory if the script is within it. Any other is taken for a copy of the current one."""
    if os.path.isabs(cwd) and script.is_relative_to(real := os.path.realpath(cwd)):
        return Path(real)
    return Path.cwd()


def _is_elsewhere(cwd: str, start: Path) -> bool:
    """Returns whether the job's directory is another one of this machine than that from which the script is found."""
    return os.path.isabs(cwd) and os.path.isdir(cwd) and not os.path.samefile(cwd, start)


def _local_start(project: Project, script: Path) -> Path:
    """Returns the directory on this machine at whose counterpart in the project snapshot a task starts.

    That is the current one, except outside of the project and for the copy of a job that was submitted elsewhere.
    A project records only the name of its directory, which a package inside it often has too.
    """
    starts = [root / project.directory for root in script.parents if root.name == project.name]
    return starts[-1] if starts and Path.cwd() not in starts else Path.cwd()
