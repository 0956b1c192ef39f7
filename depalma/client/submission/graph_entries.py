"""The keys of a job in a graph's file: their names and types, and the variables in their values."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, TypedDict, get_type_hints

from depalma.client.options import JobOptions
from depalma.model.jobs import OPTIONS

#: The keys whose values name files, and in which variables are expanded.
PATHS = (
    "cwd", "stdin", "stdout", "stderr", "inputs", "outputs", "checkpoint", "project", "python", "image", "csv",
    "each_file", "script",
)  # fmt: skip
_VARIABLE = re.compile(r"\$(?:\$|([A-Za-z_][A-Za-z0-9_]*)|\{([^{}]*)\})")
_IN_HOME = re.compile(r"^\$(\$*)(?:HOME|\{HOME\})(?=/|\Z)")


class _AlternativeEntry(TypedDict, total=False):
    cpus: float
    memory: int | str
    gpus: float
    gpu_memory: int | str
    gpu_model: str
    resources: dict[str, int]


class _Keywords(JobOptions, total=False):
    command: str | list[str]
    script: str
    cwd: str
    in_scratch: bool
    no_project: bool
    array: int | str
    arguments: list[str | list[str]] | dict[str, list[str]]
    csv: str
    literal_braces: bool
    # What a file can say of these, which take more in Python:
    after: str | list[str]  # type: ignore[misc]
    after_each: str | list[str]  # type: ignore[misc]
    alternatives: list[_AlternativeEntry]  # type: ignore[misc]


_TYPES = get_type_hints(_Keywords)
#: The keyword for each key: itself, and the long flags of its option. All may have `-` or `_` between their words.
KEYWORDS = {
    spelling: keyword
    for keyword in _TYPES
    for name in (keyword, *(flag[2:] for flag in (OPTIONS[keyword].flags if keyword in OPTIONS else ()) if flag[2:]))
    for spelling in (name.replace("-", "_"), name.replace("_", "-"))
}
#: These switches say the opposite of a keyword.
_NEGATIONS = {"not_restartable": "restartable", "no_project": "project"}
#: The type of each key. That of a duration has to say so, since `timeout` has no unit in its name.
JobEntry = TypedDict(  # type: ignore[misc]
    "JobEntry",
    {key: timedelta if keyword.endswith("_s") else _TYPES[keyword] for key, keyword in KEYWORDS.items()},
    total=False,
)


def with_keywords(entry: Mapping[str, Any], also: tuple[str, ...] = ()) -> dict[str, Any]:
    """Returns a job's entry with Python's keyword for each key. Errors: ValueError for an unknown or repeated one.

    `also` are further keys that the error may suggest.
    """
    found: dict[str, Any] = {}
    keys: dict[str, str] = {}
    for key, value in entry.items():
        if key not in KEYWORDS:
            raise ValueError(f"unknown option {key!r}; {_advice(str(key), also)}")
        keyword = KEYWORDS[key]
        if opposite := _NEGATIONS.get(key.replace("-", "_")):
            if not isinstance(value, bool):
                raise ValueError(f"{key}: {value!r} given; allowed: true or false")
            if keyword == "no_project" and not value:
                continue
            keyword, value = opposite, not value
        if keys.setdefault(keyword, key) != key:
            raise ValueError(f"{keys[keyword]} and {key} are the same option; give one of them")
        found[keyword] = value
    return found


def _advice(key: str, also: tuple[str, ...]) -> str:
    from difflib import get_close_matches

    near = get_close_matches(key, [*also, *(one for one in KEYWORDS if "_" in key or "_" not in one)], 1, 0.7)
    return f"did you mean {near[0]!r}?" if near else "the keys are the options in: depalmactl submit --help"


def with_variables(entry: Mapping[str, Any]) -> dict[str, Any]:
    """Returns an entry with this process's variables in its paths and in `env`, as a shell expands those of options.

    Words and arguments may be code or prose, so only a `$HOME` at their start is replaced. One more `$` before
    that, or before a leading `~/`, keeps it as it is. Errors: ValueError.
    """
    found = dict(entry)
    for key in entry.keys() & PATHS:
        found[key] = _expanded(key, entry[key])
    if isinstance(env := entry.get("env"), Mapping):
        found["env"] = {name: _expanded(f"env: {name}", value) for name, value in env.items()}
    for key in ("command", "arguments"):
        if isinstance(entry.get(key), list | dict):
            found[key] = _in_home(entry[key])
    return found


def _expanded(key: str, value: object) -> object:
    """Replaces `$NAME`, `${NAME}`, `$$` and a leading `~/` in a text, or in those of a list. Errors: ValueError."""

    def value_of(match: re.Match[str]) -> str:
        if match[0] == "$$":
            return "$"
        if (name := match[1] or match[2]) not in os.environ:
            advice = "use a variable of the task in the command's line, and write $$ for a dollar sign"
            raise ValueError(f"{key}: {match[0]} is not set here; {advice}")
        return os.environ[name]

    if isinstance(value, list):
        return [_expanded(key, one) for one in value]
    if not isinstance(value, str):
        return value
    text = _VARIABLE.sub(value_of, value)
    return os.path.expanduser(text) if value.startswith("~/") else text[value.startswith("$~/") :]


def _in_home(value: object) -> object:
    if isinstance(value, list):
        return [_in_home(one) for one in value]
    if isinstance(value, dict):
        return {name: _in_home(one) for name, one in value.items()}
    if not isinstance(value, str):
        return value
    return _IN_HOME.sub(lambda found: found[0][1:] if found[1] else os.path.expanduser("~"), value)
