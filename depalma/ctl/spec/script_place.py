"""Says where the copy of a sent script lies, and leads Python to the modules that were beside the original.

The copy is made at the submission, so edits do not reach it. It lies in `.depalma/script`, except that a script of the
job's project lies at its own place in the task's copy of the project, among its neighbours.

A script that asks for its own place would silently miss its neighbours there. Outside of a scratch directory it runs as
the original, or as a hidden copy beside that if the two differ. Other scripts do not, because a shell reads its script
while it runs, and users edit theirs for the next job.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from depalma.ctl.spec.script import Script
from depalma.model.attempts.set_variables import RECORD
from depalma.model.jobs import Project

#: How the languages of scripts name their own file or directory. A bare `$0` is left out, since it mostly stands in a
#: usage message or in awk's program.
_ASKS_FOR_ITS_PLACE = re.compile(
    r"(?i:__(file__|dir__|filename|dirname))\b|sys\.(argv|path)\[0\]|import\.meta|FindBin"
    r"|BASH_SOURCE|(dirname|realpath|readlink).*\$\{?0|\$\{0%|\w=\"?\$\{?0"
)
#: Small images lack `cmp`, and a small limit of processes has no room for it (model/attempts/shell_variables.py).
_DEFINE_EQUAL = """\
_d_equal() {
    if [ -z "${DEPALMA_FEW_PROCESSES-}" ] && command -v cmp >/dev/null; then cmp -s "$1" "$2"; return; fi
    {
        while IFS= read -r _d_one <&3; do
            IFS= read -r _d_other <&4 && [ "$_d_one" = "$_d_other" ] || return
        done
        ! IFS= read -r _d_other <&4 && [ "$_d_one" = "$_d_other" ]
    } 3<"$1" 4<"$2"
}"""
#: The project's file may be another one: ignored, saved on Windows, or older, as with `--like`.
_TAKE_PLACE = """\
[ -r "$_d_place" ] && _d_equal "$_d_script" "$_d_place" ||
    { mkdir -p "${_d_place%/*}" && rm -f "$_d_place" && cp "$_d_script" "$_d_place"; } || exit 126
_d_script=$_d_place"""
#: The tasks of an array share the hidden copy, so it appears whole.
_JOIN_NEIGHBOURS = """\
if [ ! . -ef "$DEPALMA_SCRATCH" ] && [ -d "${_d_place%/*}" ]; then
    [ -r "$_d_place" ] && _d_equal "$_d_script" "$_d_place" || _d_place=$_d_hidden
    _d_new=$_d_place.$DEPALMA_HOST.$$
    [ -r "$_d_place" ] || { cp "$_d_script" "$_d_new" && mv -f "$_d_new" "$_d_place"; } || exit 126
    _d_script=$_d_place
fi"""
#: It ends the entries that are added to PYTHONPATH, by which a nested job drops them (model/attempts/set_variables.py).
_MARK = "/./."


def placing_lines(script: Script, name: str, project: Project | None, cwd: str, *, is_python: bool) -> Iterator[str]:
    """Yields the shell lines that set `_d_script` to the file to run. `name` is that of the sent copy."""
    yield f'_d_script="$DEPALMA_SCRATCH"/.depalma/script/{shlex.quote(name)}'
    path = script.path and script.path.resolve()
    if path and project and project.source and (place := _place_in(project, path)):
        yield f'_d_place="$DEPALMA_SCRATCH"/{shlex.quote(place)}'
        yield from (_DEFINE_EQUAL, _TAKE_PLACE)
        return
    # Under Slurm too, a script runs as a copy that has no neighbours.
    if path and not script.slurm and not (project and project.source) and _ASKS_FOR_ITS_PLACE.search(script.text):
        version = hashlib.sha256(script.text.encode("utf-8", "surrogateescape")).hexdigest()[:8]
        yield f"_d_place={shlex.quote(str(path))} _d_hidden={shlex.quote(f'{path.parent}/.{version}.{name}')}"
        yield from (_DEFINE_EQUAL, _JOIN_NEIGHBOURS)
    if is_python:
        yield from _importing_lines(None if project and project.source and not cwd else path, cwd)


def _importing_lines(script: Path | None, cwd: str) -> Iterator[str]:
    """Yields the shell lines that put the directory of the original first in PYTHONPATH, as the task sees it.

    In a scratch directory, that directory itself follows, since `--input` puts modules there.
    """
    start = Path(os.path.realpath(cwd)) if cwd and script and script.is_relative_to(os.path.realpath(cwd)) else None
    beside = Path(os.path.relpath(script.parent, start or Path.cwd()) if script else ".").as_posix()
    yield f'_d_modules="$PWD"{"" if beside == "." else shlex.quote(f"/{beside}")}'
    if beside.partition("/")[0] == "..":  # Nothing above a scratch directory is the user's.
        yield '[ ! . -ef "$DEPALMA_SCRATCH" ] || _d_modules=$PWD'
    elif beside != ".":
        yield f'[ ! . -ef "$DEPALMA_SCRATCH" ] || _d_modules=$_d_modules{_MARK}:$PWD'
    exported = f'PYTHONPATH="$_d_modules{_MARK}${{PYTHONPATH:+:$PYTHONPATH}}" {RECORD}IMPORTS="PYTHONPATH+=*{_MARK}"'
    yield f'[ "$_d_script" = "${{_d_place-}}" ] || export {exported}'


def _place_in(project: Project, script: Path) -> str:
    """Returns the path of a script from the top of a project; empty if it lies outside.

    Tasks start at the counterpart of the current directory, except outside of the project and for the copy of a job
    that was submitted elsewhere. A project records only the name of its top, which a package inside it often has too.
    """
    starts = [root / project.directory for root in script.parents if root.name == project.name]
    start = starts[-1] if starts and Path.cwd() not in starts else Path.cwd()
    place = posixpath.normpath(posixpath.join(project.directory, Path(os.path.relpath(script, start)).as_posix()))
    return "" if place.startswith("../") else place
