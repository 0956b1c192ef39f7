"""Makes of the command that a job stores, which is as it was typed, what its tasks run and what users see. [pure]"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from functools import lru_cache

from msgspec.structs import replace

from depalma.model.jobs import JOB_SLOT, Columns, JobSpec
from depalma.model.submission.map_rows import check_row, row_in
from depalma.model.submission.map_template import Template, refuse_own_arguments

#: Starts a script that was sent with its job (agent/scripts/start.py). The script's name and arguments follow.
SCRIPT_START = ("/bin/sh", "-c", '. "$DEPALMA_SCRATCH/.depalma/start"')
#: What a job has that names no columns.
ONE_VALUE = Columns(literal_braces=True)
#: A word that a shell passes on as it is, also with braces such as `{}`, `{2/.}` and `{port}`.
_PLAIN_WORD = re.compile(r"(?:[\w@%+=:,./-]|\{[\w#%/-]*\.?\})+")


def argv_of(
    spec: JobSpec, argument: str | None = None, index: int = 0, slot: str = "", bash: Sequence[str] = ("bash",)
) -> list[str]:
    """Returns the program and arguments that a task runs. Errors: ValueError.

    The task has this `argument`, if any, and this `index`. `slot` is the value of `{%}`. `bash` starts the host's
    Bash, or the shell that stands in for it.
    """
    starter = SCRIPT_START if spec.script else ()
    check_row(spec.columns or ONE_VALUE, argument or "")
    row, number = row_in(spec.columns or ONE_VALUE, argument or "")
    shell = [spec.shell] if names_shell(spec) else list(bash)
    if not spec.line:
        words = spec.argv if argument is None else template_of(spec).words(row, number or index + 1, slot)
        return [*((*shell, "-c", '"$@"', shell[0]) if spec.shell else ()), *starter, *words]
    start = f"{shlex.join(starter)} " if starter else ""
    if argument is None:
        return [*shell, "-c", _as_run(spec, start + spec.line)]
    # The values become variables, and the line keeps no argument: a file that it sources would take that for its own.
    refuse_own_arguments(spec.line)
    line, variables = template_of(spec).line(row, number or index + 1, hides_columns=spec.reuse)
    exports = " ".join(f'{name}="${{{place}}}"' for place, name in enumerate(variables, 1))
    preamble = f"export {exports}; shift {len(variables)}; " if variables else ""
    return [*shell, "-c", _as_run(spec, preamble + start + line), "sh", *variables.values()]


def names_shell(spec: JobSpec) -> bool:
    """Returns whether a job insists on one shell. Other lines get Bash, or `sh` where there is none."""
    return spec.shell in ("/bin/sh", "bash")


def is_strict(spec: JobSpec) -> bool:
    """Returns whether a job's line would run under `-e -o pipefail`."""
    return bool(spec.checkpoint) or spec.reuse or spec.shell == "strict"


def _as_run(spec: JobSpec, line: str) -> str:
    """Makes the line of a graph's step, or of a job with a checkpoint or `reuse`, fail with any of its programs."""
    if not is_strict(spec):
        return line
    strict = f"set -e -o pipefail; {line}"
    if spec.shell != "/bin/sh":
        return strict
    # The dash of Debian and Ubuntu may lack this option.
    return f'(set -o pipefail) 2>/dev/null || exec bash -c {shlex.quote(strict)} "$0" "$@"; {strict}'


def template_of(spec: JobSpec) -> Template:
    """Returns the command as the template for its tasks' values. Errors: TemplateError."""
    return _template(typed_words(spec), spec.columns or ONE_VALUE, is_line=bool(spec.line))


_template = lru_cache(maxsize=64)(Template)


def typed_words(spec: JobSpec) -> tuple[str, ...]:
    """Returns the words of a command, of which a shell line is one."""
    return (spec.line,) if spec.line else spec.argv


def with_typed_words(spec: JobSpec, words: Sequence[str]) -> JobSpec:
    """Returns a specification whose `typed_words` are these."""
    return replace(spec, line=words[0]) if spec.line else replace(spec, argv=tuple(words))


def needs_slot(spec: JobSpec) -> bool:
    """Returns whether a command may use the number of its slot."""
    return any(JOB_SLOT in word or "{%}" in word for word in typed_words(spec))


def command_line(spec: JobSpec) -> str:
    """Returns the command as it was typed: its line, or its words with the quotes that a shell needs."""
    if spec.line:
        return spec.line
    words = [word if _PLAIN_WORD.fullmatch(word) else shlex.quote(word) for word in spec.argv]
    if words and begins_with_assignment(spec, words[0]):
        words[0] = f"'{words[0]}'"
    return " ".join(words)


def begins_with_assignment(spec: JobSpec, text: str) -> bool:
    """Returns whether a command of this job begins with `NAME=value` for a shell. In an image that is an argument."""
    return spec.image is None and bool(re.match(r"[A-Za-z_][A-Za-z0-9_]*=", text))


def line_of_task(spec: JobSpec, argument: str | None, index: int) -> str:
    """Returns the command with a task's values written out, for display. Errors: TemplateError."""
    if argument is None:
        return command_line(spec)
    row, number = row_in(spec.columns or ONE_VALUE, argument)
    return template_of(spec).shown(row, number or index + 1)


def first_word(spec: JobSpec) -> str:
    """Returns the first word of a command, without its quotes; empty if a line begins otherwise."""
    if not spec.line:
        return "".join(spec.argv[:1])
    found = re.match(r"""[ \t]*((?:[^\s|&;<>()'"\\]|'[^']*'|"[^"\\]*"|\\.)*)""", spec.line)
    return "".join(shlex.split(found[1])) if found else ""
