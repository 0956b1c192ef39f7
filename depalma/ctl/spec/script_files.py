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
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path

from depalma.client.project.request import ProjectError, parse_toml, script_metadata
from depalma.ctl.slurm.prologue import MPIRUN_FUNCTIONS
from depalma.ctl.spec.bash_functions import exported_functions
from depalma.ctl.spec.interpreters import BY_SUFFIX
from depalma.ctl.spec.script import Script, ScriptError
from depalma.ctl.spec.script_place import placing_lines
from depalma.model.images import IMAGE_PYTHON
from depalma.model.jobs import Project
from depalma.model.shell_lines import shell_for
from depalma.model.shell_variables import DEFINE_EXEC, EXEC, FEW_PROCESSES

#: A word after `#!` that names Python, and is no assignment for `env`.
_PYTHON = re.compile(r"^(?!\w+=)(.*/)?(python|pypy)[0-9.]*$")
#: The words of a first line such as `uv run --script` whose work the job's environment does.
_PLAIN_UV = re.compile(r"(.*/)?(uv|pipx)|run|-[qs]+|--(script|quiet|no-project|locked|frozen)")


def write_files(
    directory: Path, script: Script, before: Sequence[str] = (), project: Project | None = None, cwd: str = ""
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
    python = next(filter(_PYTHON.search, named_interpreter(script)), "")
    if python and project:
        python = _python_of(project)
    placing = placing_lines(script, name, project, cwd, python=python, is_for_uv=is_for_uv(script))
    lines = [*before, *placing, DEFINE_EXEC, *_running_lines(script, project), ""]
    (directory / "start").write_bytes(os.fsencode("\n".join(lines)))


def _running_lines(script: Script, project: Project | None) -> Iterator[str]:
    """Yields the shell lines that replace the shell by the script's interpreter."""
    # Exported functions are passed by `env`, because sh drops variables with names such as `BASH_FUNC_f%%`.
    functions = [f"{name}={body}" for name, body in exported_functions(script.text, os.environ).items()]
    interpreter, prefers_bash = named_interpreter(script), False
    if project and (is_python(script) or is_for_uv(script)):  # The project's Python replaces the one after #!.
        named = next(filter(_PYTHON.search, interpreter), IMAGE_PYTHON)
        if project.interpreter == IMAGE_PYTHON and named != IMAGE_PYTHON:
            yield from _with_room_for_a_process(_warning_of_other_python(named))
        if project.interpreter:  # Any other Python has been chosen to suit the script.
            yield from _with_room_for_a_process(_warning_of_required_python(script, project.interpreter))
        yield from _warning_of_lost_words(interpreter, is_uv=is_for_uv(script))
        interpreter = [_python_of(project), *_flags_of_python(interpreter)]
    elif not interpreter:
        interpreter = ["bash" if functions else shell_for(script.text)]
        prefers_bash = script.for_slurm and script.path is None and interpreter != ["bash"]
    if script.slurm and script.slurm.nodes > 1:
        functions = [*MPIRUN_FUNCTIONS, *functions]
    start = [EXEC, "env", *functions] if functions else [EXEC]
    if prefers_bash:  # An image may have only sh.
        yield f'command -v bash >/dev/null && {shlex.join(start)} bash "$_d_script" "$@"'
    yield f'{shlex.join([*start, *interpreter])} "$_d_script" "$@"'


def _with_room_for_a_process(lines: Iterable[str]) -> list[str]:
    """Returns shell lines that leave out a check which might break a task's small limit of processes."""
    check = list(lines)
    return [f'if [ -z "${{{FEW_PROCESSES}-}}" ]; then', *check, "fi"] if check else []


def _python_of(project: Project) -> str:
    return project.interpreter or "python3"


def _warning_of_other_python(named: str) -> Iterator[str]:
    """Yields the shell lines that warn unless the Python after `#!` is the image's default one."""
    yield f"_d_python=$(command -v {IMAGE_PYTHON}) _d_named=$(command -v {shlex.quote(named)})"
    if named == "python":  # Many images lack that name.
        yield "_d_named=${_d_named:-$_d_python}"
    # The directories count too, since a virtual environment has only a link to its Python.
    is_same = '[ "$_d_named" -ef "$_d_python" ] && [ "${_d_named%/*}" -ef "${_d_python%/*}" ]'
    warning = f"the script runs with the image's {IMAGE_PYTHON}, not the {named} of its first line; --python chooses"
    yield f"{is_same} || echo depalma: warning: {shlex.quote(warning)} >&2"


def _warning_of_required_python(script: Script, python: str) -> Iterator[str]:
    """Yields the shell lines that warn unless `python` satisfies the `requires-python` of the script's metadata."""
    try:
        metadata = parse_toml(script_metadata(script.text) or "", "its metadata")
        if not (requires := str(metadata.get("requires-python", ""))):
            return
        from depalma.client.project.python_version import fitting_patterns

        patterns = fitting_patterns(requires)
    except ProjectError as error:
        warning = f"the script's requires-python is not checked: {error}"
        yield f"echo depalma: warning: {shlex.quote(warning)} >&2"
        return
    asking = shlex.join([python, "-S", "-c", 'import sys; print("%d.%d.%d" % sys.version_info[:3])'])
    warning = shlex.quote(f"the script requires Python {requires}, but runs with")
    # A Python that does not start gives no version, and its error follows.
    yield f"_d_version=$({asking} 2>/dev/null) || _d_version="
    yield f"case $_d_version in {'|'.join([shlex.quote(''), *patterns])}) ;;"
    yield f'*) echo depalma: warning: {warning} "$_d_version; --python chooses" >&2 ;; esac'


def _warning_of_lost_words(words: Sequence[str], *, is_uv: bool) -> Iterator[str]:
    """Yields a shell line that warns if the words after `#!` have a wrapper, a variable or a flag that is left out."""
    if words[0].endswith("/env"):
        words = words[2:] if words[1] == "-S" else words[1:]
    kept = _flags_of_python(words)
    if is_uv:
        words = [word for word in words if not _PLAIN_UV.fullmatch(word)]
    if lost := [word for word in words if word not in kept and not _PYTHON.search(word)]:
        warning = f"the job's Python runs the script, without these words of its first line: {shlex.join(lost)}"
        yield f"echo depalma: warning: {shlex.quote(warning)} >&2"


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
    return any(map(_PYTHON.search, named_interpreter(script)))


def is_for_uv(script: Script) -> bool:
    """Returns whether a script begins like `#!/usr/bin/env -S uv run --script`."""
    return bool(re.search(r"\b(uv|pipx) (-\S+ )*run\b(?!.* (ba)?sh$)", " ".join(interpreter_of(script.text))))
