"""Decides whether a script runs as its sent copy or as its original, and leads Python to the modules beside it.

The copy is safe from edits while it runs, but lacks the files beside the original. So a script that needs those files
runs as the original, provided that the two are equal. Nobody edits the original in a project snapshot.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from depalma.ctl.spec.script import Script
from depalma.model.jobs import Project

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


def placing_lines(script: Script, name: str, project: Project | None, *, is_python: bool) -> Iterator[str]:
    """Yields the shell lines that set `_d_script` to the file to run. `name` is that of the sent copy."""
    yield f'_d_script="$DEPALMA_SCRATCH"/.depalma/script/{shlex.quote(name)}'
    snapshot = project if project and project.source else None
    if script.path is None or (script.for_slurm and not snapshot):
        return
    path = _absolute(script.path)
    start = _local_start(snapshot, path) if snapshot else Path.cwd()
    # A script outside of the project is not found in its snapshot.
    is_within_reach = snapshot or not script.path.is_absolute() or path.is_relative_to(start)
    relative = Path(os.path.relpath(path, start) if is_within_reach else name)
    yield f'_d_original="$PWD"/{shlex.quote(relative.as_posix())}'

    looks_beside_itself = _LOOKS_BESIDE_ITSELF.search(script.text) and not script.for_slurm
    modules = _neighbours_in_use(script.text, path.resolve(), start) if is_python else set()
    # In PYTHONPATH the working directory comes first, since child processes inherit it. Only as the original does a
    # script prefer its neighbours.
    rivals = modules and modules & _modules_in(start)
    if snapshot or looks_beside_itself or rivals or (modules and path.is_symlink()):
        yield _TAKE_EQUAL_ORIGINAL
    if looks_beside_itself:
        yield _warning_line("finds no files beside itself")
    elif rivals:
        yield _warning_line(f"prefers that directory's modules to those beside it, such as {min(rivals)}")
    if snapshot and is_python:
        yield 'export PYTHONPATH="${_d_original%/*}${PYTHONPATH:+:$PYTHONPATH}"'
    elif not modules.isdisjoint(_imported_names(script.text)):
        yield '[ -f "$_d_original" ] && export PYTHONPATH="${PYTHONPATH:+$PYTHONPATH:}${_d_original%/*}"'


def _absolute(path: Path) -> Path:
    """Returns a path that begins like `Path.cwd()` if it can, since a shell's `$PWD` may lead through a link."""
    real = path.parent.resolve() / path.name
    return real if path.is_absolute() and real.is_relative_to(Path.cwd()) else Path(os.path.abspath(path))


def _warning_line(consequence: str) -> str:
    """Returns the shell line that warns unless a script runs as its original."""
    warning = f"depalma: warning: {_RUNS_APART} and {consequence}"
    return f'[ "$_d_script" = "$_d_original" ] || echo {shlex.quote(warning)} >&2'


def _neighbours_in_use(text: str, path: Path, start: Path) -> set[str]:
    """Returns all modules beside a script that may import one of them; none if they are in the working directory."""
    if path.parent == start:
        return set()
    modules = _modules_in(path.parent) - {path.stem}
    # A directory without `__init__.py` is a package too, but one that loses against any other of its name.
    modules |= {name for name in _imported_names(text) if os.path.isdir(path.parent / name)} - _modules_in(start)
    computes_names = "import_module" in text or "__import__" in text
    return modules if computes_names or not modules.isdisjoint(_imported_names(text)) else set()


def _modules_in(directory: Path) -> set[str]:
    """Returns the modules and packages of a directory. Directories of data are not listed, since they may be huge."""
    try:
        names = {file.stem for file in directory.glob("*.py")}
        names |= {file.parent.name for file in directory.glob("*/__init__.py")}
    except OSError:
        return set()
    return {name for name in names if not name.startswith("__")}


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
