"""Reads the YAML file of a graph, for `submit -f` and for `Graph.load`."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from depalma.client.project.request import PROJECT_KEYS, layered
from depalma.client.submission import map_jobs, submit_directory
from depalma.client.submission.graph_dependencies import GraphError, Step, check_chosen_name, split_dependencies
from depalma.client.submission.graph_entries import JobEntry, with_keywords, with_variables
from depalma.client.submission.graph_parameters import values_of, with_values
from depalma.client.submission.job_inputs import split_inputs
from depalma.client.submission.specs import project_options
from depalma.common.files import whole_files, yaml_files
from depalma.errors import ConfigError, DepalmaError
from depalma.model.jobs import MAX_GRAPH, TOO_MANY_JOBS, GraphStep, Payload, Script
from depalma.model.text.id_lists import parse_ids

#: What a step runs, which tasks it has and what it waits for cannot be the same for all steps.
_NO_DEFAULTS = ("command", "script", "array", "arguments", "csv", "by", "each_file", "after", "after_each")
#: The default that each of these keys takes away.
_EXCLUDED = {"in_scratch": "cwd", "cwd": "in_scratch", "arguments": "array", "csv": "array", "each_file": "array"}
_OF_THE_TOP = ("jobs", "parameters")


class GraphFile(JobEntry, total=False):
    """The shape of the file: where it has texts, and where numbers."""

    jobs: dict[str, JobEntry]
    parameters: dict[str, str | None]


def read_graph(
    path: str | os.PathLike[str],
    parameters: Mapping[str, object],
    options: Mapping[str, Any],
    settings: Mapping[str, Any] = {},
) -> tuple[str, dict[str, Step]]:
    """Returns what `steps_of` makes of a file. Without another name, the graph has the file's. Errors: GraphError."""
    try:
        document = yaml_files.load(Path(path), GraphFile, {"jobs": MAX_GRAPH})
        name, steps = steps_of(document, parameters, options, settings)
        check_chosen_name(name, steps.values())
    except FileNotFoundError as error:
        raise GraphError(f"{path}: {error.strerror}") from error
    except ConfigError as error:
        raise GraphError(str(error)) from error
    except GraphError as error:
        raise GraphError(f"{path}: {error}") from error
    return name or Path(path).stem.encode(errors="replace").decode(), steps


def steps_of(
    document: object,
    parameters: Mapping[str, object] = {},
    options: Mapping[str, Any] = {},
    settings: Mapping[str, Any] = {},
) -> tuple[str, dict[str, Step]]:
    """Returns the name of a graph, if any, and its steps. Errors: GraphError that names the step and the key.

    A step's own keys win over `options`, these over the top of the file, and that over `settings`.
    """
    if not isinstance(document, dict) or not isinstance(document.get("jobs"), dict):
        keys = ", ".join(map(repr, document)) if isinstance(document, dict) else type(document).__name__
        raise GraphError(f"{keys or 'nothing'} given; allowed: jobs, with a job under each name, and their defaults")
    entries = document["jobs"]
    if not 0 < len(entries) <= MAX_GRAPH:
        raise GraphError(TOO_MANY_JOBS if entries else "jobs: none given; allowed: one or more")
    try:
        values = values_of(document.get("parameters") or {}, parameters)
        top = with_keywords({key: value for key, value in document.items() if key not in _OF_THE_TOP}, _OF_THE_TOP)
        defaults = _over(with_variables(top), options)
        filled, _ = with_values(defaults, values)
        _check_defaults(filled)
        if not isinstance(name := filled.get("name") or "", str):
            raise ValueError(f"name: {name!r} given; allowed: a text")
        defaults = _over(settings, defaults)
        if options.get("no_reuse") and any(isinstance(one, dict) and "reuse" in one for one in entries.values()):
            defaults.setdefault("reuse", False)  # The other steps were not written for a seal.
    except (TypeError, ValueError, DepalmaError) as error:
        raise GraphError(str(error)) from error
    steps, for_all = {}, {"no_reuse": True} if options.get("no_reuse") else {}
    for key, entry in entries.items():
        if not isinstance(key, str) or not isinstance(entry, dict):
            raise GraphError(f"{key!r}: allowed: a name, and under it a mapping with command")
        try:
            own = {"name": key, **with_variables(with_keywords(entry)), **for_all}
            steps[key] = _step(key, _over(defaults, own), values, entries)
        except GraphError:
            raise
        except (TypeError, ValueError, DepalmaError) as error:
            raise GraphError(f"{key}: {error}") from error
    return name, steps


def _check_defaults(defaults: Mapping[str, Any]) -> None:
    """Refuses what only a single step can have. Errors: ValueError."""
    own = [key.replace("_", "-") for key in _NO_DEFAULTS if key in defaults]
    own += [f"input: job:{one.job}" for one in split_inputs(defaults.get("inputs")).jobs]
    if "=job:" in str(defaults.get("checkpoint")):
        own.append(f"checkpoint: {defaults['checkpoint']}")
    if own:
        raise ValueError(f"{own[0]} cannot be a default for all steps; give it to those that need it")


def _over(lower: Mapping[str, Any], upper: Mapping[str, Any]) -> dict[str, Any]:
    """Returns options on top of their defaults. Each replaces its default, but variables and packages add up."""
    if upper.get("in_scratch") and upper.get("cwd"):
        raise ValueError("give cwd or in_scratch, not both")
    replaced = {*PROJECT_KEYS, *(_EXCLUDED[key] for key in _EXCLUDED if upper.get(key))}
    options = {key: value for key, value in {**lower, **upper}.items() if key in upper or key not in replaced}
    if isinstance(lower.get("env"), Mapping) and isinstance(upper.get("env"), Mapping):
        options["env"] = {**lower["env"], **upper["env"]}
    if of_project := project_options(lower):
        options |= layered(of_project, project_options(upper))
        options["packages"] = options["packages"] or None
    return options


def _step(name: str, entry: Mapping[str, Any], parameters: Mapping[str, str], names: Mapping[str, object]) -> Step:
    """Returns a step, given its keywords with their defaults. Errors: TypeError, ValueError, DepalmaError."""
    options, used = with_values(entry, parameters)
    if options.get("reuse") is False:  # It runs in any case.
        options.pop("no_reuse", None)
    in_scratch, command = options.pop("in_scratch", None), options.pop("command", None)
    if is_line := isinstance(command, str) and bool(command):
        command = [command]
    if not isinstance(command, list) or not command or not all(isinstance(word, str) for word in command):
        raise ValueError(f"command: {command!r} given; allowed: a list of words, or a line for the shell")
    for option in ("after", "after_each"):
        if (given := options.pop(option, None)) is not None:
            options[option] = _with_id_lists(option, given, names)
    dependencies, options = split_dependencies(name, options)
    script = _script(options.pop("script"), command[0], is_line=is_line) if "script" in options else None
    job = map_jobs.command_job([script.name, *command[1:]] if script else command, options, is_line=is_line)
    spec = replace(job.spec, script=script or False, graph=GraphStep(step=name, parameters=used))
    try:  # The dependencies were checked when they were read, and may still have names in place of ids.
        msgspec.convert(msgspec.to_builtins(spec) | {"after": ()}, type=type(spec))
    except msgspec.ValidationError as error:
        what, _, field = str(error).partition(" - at `$.")
        field = field.rstrip("`")
        given = f"; {entry[field]!r} given" if field in entry else ""
        raise ValueError(f"{field}: {what[:1].lower()}{what[1:]}{given}") from error
    for column in parameters.keys() & (spec.columns.names if spec.columns else ()):
        raise ValueError(f"{column} is both a parameter and a column; rename one of them")
    typed = replace(spec, line=str(entry["command"])) if is_line else spec  # Values may have been put before it.
    if submit_directory.runs_here(typed, needs_scratch=bool(in_scratch or job.inputs)):
        spec = replace(spec, submit_directory=submit_directory.current())
    return replace(job, spec=spec), dependencies


def _script(file: str, word: str, *, is_line: bool) -> Script:
    """Returns the script that has the text of a file, and that a command calls by this word. Errors: ValueError."""
    if is_line:
        raise ValueError("script: the command has to be a list of words, which begins with the script's name")
    try:
        text = whole_files.read(file, whole_files.STDIN_BYTES)
    except OSError as error:
        raise ValueError(f"script: {file}: {error.strerror}") from error
    beside, name = posixpath.split(posixpath.normpath(word))
    return Script(name=name, text=Payload(inline=text, size_bytes=len(text)), beside=beside or ".")


def _with_id_lists(key: str, given: object, names: Mapping[str, object]) -> list[object]:
    """Returns a step's dependencies, with lists of ids such as `3,4,7-9` expanded. Errors: ValueError."""
    found: list[object] = []
    for one in given if isinstance(given, list) else [given]:
        jobs, colon, when = str(one).partition(":")
        if jobs.isdigit() and jobs in names:
            raise ValueError(f"{key}: {jobs} may be the job with this id or the one of this name; rename the latter")
        try:
            is_list = jobs not in names and re.fullmatch(r"[0-9][0-9,;.\s–-]*", jobs)
            found += [job + colon + when for job in parse_ids(jobs)] if is_list else [one]
        except ValueError as error:
            raise ValueError(f"{key}: {error}") from error
    return found
