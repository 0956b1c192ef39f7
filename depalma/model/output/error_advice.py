"""What a user without an administrator's rights can do when a task lacks a module, or writes to a data set. [pure]"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

#: The command that adds a package, by the file that a project's packages come from.
_ADD_COMMANDS = {
    "uv.lock": "uv add",
    "pyproject.toml": "uv add",
    "pyproject.toml (Poetry)": "poetry add",
    "pyproject.toml (PDM)": "pdm add",
    "poetry.lock": "poetry add",
    "pdm.lock": "pdm add",
    "Pipfile.lock": "pipenv install",
    "pixi.lock": "pixi add",
}

_DENIED = "(Read-only file system|Permission denied)"
_SQLITE = "attempt to write a readonly database|unable to open database file"
_LMDB = rf"(?i:lmdb|mdb_env_open).*{_DENIED}"
_OR_COPY = "or copy it into the scratch directory first"


def member_advice(members: Sequence[str], *, in_python: bool) -> str:
    """Returns how to add a missing module that these members of the user's workspace provide.

    The sentence has no capital and no full stop. With `in_python`, it names keywords of the client instead of flags.
    """
    if in_python:
        add = f"pass packages={json.dumps(list(members), ensure_ascii=False)}"
    else:
        add = "submit with " + " ".join(f"--with {shlex.quote(member)}" for member in members)
    return f"it is part of your workspace, so {add}, or add it to the project with `uv add {shlex.join(members)}`"


def module_advice(requirement: str, project: Mapping[str, Any] | None, *, in_python: bool) -> str:
    """Returns how to give a job the missing package `requirement`, depending on where its packages come from.

    The sentence has no capital and no full stop. `project` is the JSON of the job's `Project`. With `in_python`, the
    sentence names keywords of the client instead of flags.
    """
    package = requirement.partition("==")[0]
    add = f'pass packages=["{requirement}"]' if in_python else f"submit with --with {shlex.quote(requirement)}"
    if project is None:
        if in_python:
            bring = 'Client(project=".") for the packages of your project, or project="installed" for all that you have'
        else:
            bring = "--project . for the source and the packages of your project"
        return f"{add}, or use {bring}"
    if project.get("interpreter"):
        return f"install it with `{shlex.join([project['interpreter'], '-m', 'pip', 'install', requirement])}`"

    source = project.get("packages_from", "").removesuffix("added packages").removesuffix(" and ")
    if source in _ADD_COMMANDS:
        return f"add it to the project with `{_ADD_COMMANDS[source]} {package}`, or {add}"
    if source.endswith(".py"):
        return f"add it to the script with `uv add --script {shlex.quote(source)} {package}`, or {add}"
    if source == "installed":
        return f"install {package} on your own machine, or {add}"
    return f"add {package} to {source}, or {add}" if source else add


def read_only_advice(error_text: str, data_paths: Iterable[str] = ()) -> str:
    """Returns advice if a task's error suggests that it has tried to write into a data set; otherwise empty."""
    if re.search(_SQLITE, error_text):
        how = 'sqlite3.connect("file:PATH?immutable=1", uri=True)'
        return f"if the database is in a data set, SQLite cannot make its lock files: open it with {how}, {_OR_COPY}"
    if re.search(_LMDB, error_text):
        how = "lmdb.open(PATH, readonly=True, lock=False)"
        return f"if the database is in a data set, LMDB cannot write its lock file: open it with {how}, {_OR_COPY}"
    denials = "\n".join(line for line in error_text.splitlines() if re.search(_DENIED, line))
    for path in data_paths:
        if re.search(rf"(?<![\w.-]){re.escape(path)}/", denials):
            return f"the data set at {path} is read-only: write locks and caches elsewhere, {_OR_COPY}"
    return ""
