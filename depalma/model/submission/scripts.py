"""What the first lines of a script say: which program runs it, and what it asks for. [pure]"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Sequence

from depalma.model.data.path_claims import start_of
from depalma.model.jobs import JobSpec

#: The programs that run scripts without a `#!` line. A script with any other suffix is for a shell.
BY_SUFFIX = {
    ".py": "python3", ".r": "Rscript", ".jl": "julia", ".pl": "perl", ".rb": "ruby", ".js": "node", ".bash": "bash",
    ".zsh": "zsh",
}  # fmt: skip
#: A word after `#!` that names Python, and is no assignment for `env`.
_PYTHON = re.compile(r"^(?!\w+=)(.*/)?(python|pypy)[0-9.]*$")
#: The words of a first line such as `uv run --script` whose work the job's environment does.
_PLAIN_UV = re.compile(r"(.*/)?(uv|pipx)|run|-[qs]+|--(script|quiet|no-project|locked|frozen)")


class ScriptError(ValueError):
    """The script cannot be submitted; the message names the lines."""


def interpreter_of(name: str, text: str) -> list[str]:
    """Returns the words after `#!`, or else the program for the suffix, if any. Errors: ScriptError."""
    first = text.lstrip().partition("\n")[0]
    if not first.startswith("#!"):
        return BY_SUFFIX.get(posixpath.splitext(name)[1].lower(), "").split()
    try:
        words = shlex.split(first[2:])
    except ValueError as error:
        raise ScriptError(f"line 1: {error}") from error
    if not words:
        raise ScriptError("line 1: no interpreter after #!")
    return words


def python_in(interpreter: Sequence[str]) -> str:
    """Returns the word of an interpreter that names Python; empty if none does."""
    return next(filter(_PYTHON.search, interpreter), "")


def is_uv(interpreter: Sequence[str]) -> bool:
    """Returns whether an interpreter is like `/usr/bin/env -S uv run --script`."""
    return bool(re.search(r"(^|[ /])(uv|pipx) (-\S+ )*run\b(?!.* (ba)?sh$)", " ".join(interpreter)))


def is_python(interpreter: Sequence[str]) -> bool:
    """Returns whether an interpreter runs Python's scripts."""
    return bool(python_in(interpreter)) or is_uv(interpreter)


def with_python(interpreter: Sequence[str], python: str) -> list[str]:
    """Returns an interpreter with the Python of a job in place of its own, or of `uv run`. Errors: ScriptError."""
    if is_uv(interpreter):
        at = next((at for at, word in enumerate(interpreter) if posixpath.basename(word) in ("uv", "pipx")), 0)
        if others := [word for word in interpreter[at:] if not _PLAIN_UV.fullmatch(word)]:
            problem = f"the job's Python runs the script, and cannot honour {shlex.join(others)}"
            remedy = "name packages in the script's metadata or with --with, and the Python with --python"
            raise ScriptError(f"line 1: {problem}; {remedy}")
        is_plain = all(word.endswith("/env") or word == "-S" for word in interpreter[:at])
        return [python] if is_plain else [*interpreter[:at], python]
    if not (named := python_in(interpreter)):
        return list(interpreter)
    own = [python if word == named else word for word in interpreter]
    return own[1:] if own[0].endswith("/env") and interpreter[1:2] == [named] else own  # An image may lack `env`.


def leading_comments(text: str) -> list[str]:
    """Returns the lines before the first command, which are those in which directives count."""
    lines = []
    for line in text.replace("\xa0", " ").split("\n"):  # Web pages have that kind of blank.
        if line.strip() and not line.lstrip().startswith("#"):
            break
        lines.append(line)
    return lines


def script_place(spec: JobSpec, word: str) -> str:
    """Returns where in its snapshot a step has the script that it calls by this path; empty if that lies outside."""
    place = posixpath.normpath(posixpath.join(start_of(spec), word))
    return place if spec.project and spec.project.source and not place.startswith(("../", "/")) else ""
