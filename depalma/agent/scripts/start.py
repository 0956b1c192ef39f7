"""Makes the files by which a task runs the script of its job (docs/adr/0082).

They lie in the scratch directory, among what the attempt is given:

```
.depalma/start          what /bin/sh runs; it becomes the script's interpreter
.depalma/script/NAME    the copy; that of a project's script lies at its own place in the project instead
.depalma/at-home…       what runs the submitted text under the path of the original
.depalma/slurm/         for a Slurm script: srun and its like
```
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path
from shlex import join, quote

from depalma.agent.scripts.bundle import slurm_programs
from depalma.agent.scripts.prologue import MPIRUN_FUNCTIONS, SLURM_FUNCTIONS, prologue
from depalma.model.attempts.set_variables import RECORD
from depalma.model.attempts.shell_variables import DEFINE_EXEC, EXEC
from depalma.model.data.path_claims import OWN_DIRECTORY
from depalma.model.jobs import JobSpec, Script
from depalma.model.software.images import IMAGE_PYTHON
from depalma.model.submission.scripts import interpreter_of, is_python, is_uv, python_in, with_python
from depalma.model.text import saved_text

_OWN = f'"$DEPALMA_SCRATCH"/{OWN_DIRECTORY}'
_LOGIN_OPTION = re.compile(r"--login|-[a-z]*l[a-z]*")
#: It ends the entries that are added to PYTHONPATH, by which a nested job drops them (model/attempts/set_variables.py).
_MARK = "/./."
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
#: Ends python_main.py. Tracebacks begin with the script, as they do at home.
_RUN_PYTHON = """\
try:
    exec(_prepare({!a}, {!a}))
except BaseException as _error:
    _error.__traceback__ = _error.__traceback__.tb_next
    raise"""


class ScriptFiles:
    """The files for one task. `saved` is the script as it was sent. Errors: ValueError, BadText."""

    def __init__(self, spec: JobSpec, script: Script, saved: bytes, job: int, task: int) -> None:
        self._spec, self._script, self._saved = spec, script, saved
        self._name = re.sub(r"[\x00-\x1f\x7f\\]", "_", script.name)
        text = saved_text.decode(saved, script.name, keep_bytes=True)  # The words of `sbatch --wrap` may be any.
        self._named = interpreter_of(script.name, text)
        if is_python(self._named):  # Whatever it was saved as, it is UTF-8 now.
            text = re.sub(r"\A(.*\n[ \t]*#.*?coding[:=][ \t]*)[-\w.]+", r"\1utf-8", text)
        self._text = text.encode(errors="surrogateescape")
        self._has_snapshot = spec.project is not None and spec.project.source is not None
        place = script.place if self._has_snapshot else ""
        self._copy = place or f"{OWN_DIRECTORY}/script/{self._name}"
        #: The contents of the files, by their paths in the scratch directory.
        self.files = {self._copy: self._text}

        lines = [f"{join(['pip', 'install', '-q', *script.packages])} || exit"] if script.packages else []
        if spec.slurm_script is not None:
            lines += prologue(spec, spec.slurm_script, job, task)
            self.files |= {f"{OWN_DIRECTORY}/slurm/{name}": data for name, data in slurm_programs().items()}
        lines.append(DEFINE_EXEC)
        if self._may_be_at_home():
            lines += (f"if {self._home_test()}; then", *self._for_each_interpreter(self._at_home), "fi")
        if is_python(self._named) and not place:
            lines += self._importing_lines()
        self._add("start", [*lines, *self._for_each_interpreter(self._as_copy)])

    def write(self, top: Path) -> None:
        """Writes the files below a new directory. Errors: OSError."""
        for name, data in self.files.items():
            (top / name).parent.mkdir(parents=True, exist_ok=True)
            (top / name).write_bytes(data)
            (top / name).chmod(0o755)

    def _add(self, name: str, lines: Sequence[str]) -> None:
        self.files[f"{OWN_DIRECTORY}/{name}"] = os.fsencode("\n".join([*lines, ""]))

    def _for_each_interpreter(self, lines_for: Callable[[list[str]], Iterable[str]]) -> Iterator[str]:
        """Yields the lines that start the script's interpreter, or its substitute where the task lacks that."""
        spec, named = self._spec, self._named
        chosen = named or ["/bin/sh"]
        preferred, program = (None, "") if named else (["bash"], "bash")
        if software := spec.image or spec.project:  # Its Python replaces the one after #!.
            chosen = with_python(chosen, software.interpreter or "python3")
            if not is_uv(named) and (python := python_in(named)) and software.interpreter == IMAGE_PYTHON != python:
                preferred, program = named, python  # No Python was chosen, and the image may have this one.
        if preferred:
            yield from (f"if command -v {quote(program)} >/dev/null; then", *lines_for(preferred), "fi")
        yield from lines_for(chosen)

    # ------------------------------------------------------------ as a copy

    def _as_copy(self, interpreter: list[str]) -> Iterator[str]:
        slurm, functions = self._spec.slurm_script, list[str]()
        if slurm is not None:
            functions += SLURM_FUNCTIONS if any(map(_LOGIN_OPTION.fullmatch, interpreter)) else ()
            functions += MPIRUN_FUNCTIONS if slurm.nodes > 1 else ()
        # `env` sets them, because sh cannot set variables with names such as `BASH_FUNC_f%%`.
        words = ["env", *functions, *interpreter] if functions else interpreter
        yield _running(words, f'"$DEPALMA_SCRATCH"/{quote(self._copy)}')

    def _importing_lines(self) -> Iterator[str]:
        """Yields the lines that put the directory of the original first in PYTHONPATH, as the task sees it.

        In a scratch directory, that directory itself follows, since `--input` puts modules there.
        """
        beside = "." if self._has_snapshot and not self._spec.cwd else self._script.beside
        yield f'_d_modules="$PWD"{"" if beside == "." else quote(f"/{beside}")}'
        if beside.partition("/")[0] == "..":  # Nothing above a scratch directory is the user's.
            yield '[ ! . -ef "$DEPALMA_SCRATCH" ] || _d_modules=$PWD'
        elif beside != ".":
            yield f'[ ! . -ef "$DEPALMA_SCRATCH" ] || _d_modules=$_d_modules{_MARK}:$PWD'
        yield f'export PYTHONPATH="$_d_modules{_MARK}${{PYTHONPATH:+:$PYTHONPATH}}"'
        yield f'export {RECORD}IMPORTS="PYTHONPATH+=*{_MARK}"'

    # ------------------------------------------------------------ under its own name

    def _may_be_at_home(self) -> bool:
        """Returns whether the script may run under its own path. Under Slurm too, a script runs as a copy."""
        spec, directory = self._spec, self._spec.submit_directory
        has_directory = spec.cwd or (directory is not None and directory.is_shared is not False)
        return bool(self._script.path and has_directory) and spec.slurm_script is None and not self._has_snapshot

    def _home_test(self) -> str:
        """Returns the condition that the original is on this host, or was there: in the directory that it shares."""
        path, directory = self._script.path, self._spec.submit_directory
        exists = f"[ -f {quote(path)} ]"
        if directory and directory.is_shared and posixpath.normpath(path).startswith(f"{directory.path.rstrip('/')}/"):
            return f"{exists} || [ . -ef {quote(directory.path)} ]"
        return exists

    def _at_home(self, interpreter: list[str]) -> Iterator[str]:
        """Yields the lines that run the submitted text under the path of the original, or fail."""
        path = quote(self._script.path)
        programs = (posixpath.basename(word) for word in interpreter if word[:1] != "-" and "=" not in word)
        program = next((name for name in programs if name != "env"), "its interpreter")
        if python_in(interpreter) and not is_uv(interpreter) and not program.startswith("python2"):
            self._add("at-home.py", [_python_main(), _RUN_PYTHON.format(self._script.path, self._name)])
            yield _running(interpreter, f"{_OWN}/at-home.py")
            return
        checked = f"at-home-{program}.sh" if program in ("bash", "sh") else "at-home.sh"
        self._add(checked, self._original_if_unchanged(interpreter, program))
        if program == "sh":  # It takes its `$0` from the caller. But where sh is Bash, BASH_SOURCE would be wrong.
            shell = [word for word in interpreter if word not in ("-", "--")]
            sourcing = _running([*shell, "-c", f". {_OWN}/script/{quote(self._name)}"], path)
            yield f'[ -n "${{BASH_VERSION-}}" ] || {sourcing}'
        if program in ("bash", "sh") and not any(map(_LOGIN_OPTION.fullmatch, interpreter)):
            # Bash takes BASH_SOURCE from its environment, and since 5.0 lets `$0` be set. These commands share the
            # first line with the script, which so keeps its numbers. Files that Bash reads before it, for a login or
            # by BASH_ENV, would get that BASH_SOURCE instead of their own.
            naming = (
                '{ declare -a +x BASH_SOURCE; BASH_ARGV0=${BASH_SOURCE-}; [ "$0" = "${BASH_SOURCE-}" ] && '
                f'[ "$0" != {_OWN}/at-home-{program} ]; }} 2>/dev/null || exec /bin/sh {_OWN}/{checked} "$@"; '
            )
            self.files[f"{OWN_DIRECTORY}/at-home-{program}"] = naming.encode() + self._text
            renamed = _running(["env", f"BASH_SOURCE={self._script.path}", *interpreter], f"{_OWN}/at-home-{program}")
            yield f'[ -z "${{BASH_ENV-}}" ] && command -v env >/dev/null && {renamed}'
        yield f". {_OWN}/{checked}"

    def _original_if_unchanged(self, interpreter: list[str], program: str) -> list[str]:
        """Returns the lines for an interpreter that can have the name of the original only by reading that."""
        path, sent = quote(self._script.path), f"script/{self._name}"
        if self._saved != self._text:
            sent = "as-saved"
            self.files[f"{OWN_DIRECTORY}/{sent}"] = self._saved
        problem = (
            f"depalma: {self._script.path} is no longer as it was submitted, and {program} cannot run the submitted "
            "text under that name; submit it again, or run a copy of it with --in-scratch or --project"
        )
        check = f"[ -r {path} ] && _d_equal {_OWN}/{quote(sent)} {path}"
        failure = f"{{ printf '%s\\n' {quote(problem)} >&2; exit 126; }}"
        return [DEFINE_EXEC, _DEFINE_EQUAL, f"{check} || {failure}", _running(interpreter, path)]


def _running(interpreter: Sequence[str], file: str) -> str:
    """Returns the line that replaces the shell by an interpreter. `file` is quoted already."""
    return f'{join([EXEC, *interpreter])} {file} "$@"'


@cache
def _python_main() -> str:
    return Path(__file__).with_name("python_main.py").read_text()
