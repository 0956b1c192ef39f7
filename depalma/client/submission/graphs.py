"""Graphs of jobs that wait for each other, submitted together."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, NotRequired, TypedDict, Unpack

import msgspec

from depalma.client import functions
from depalma.client.core import ClientCore, CoreOwner, core_of
from depalma.client.functions import Function
from depalma.client.jobs.handles import JobHandle
from depalma.client.results.job_results import JobResults
from depalma.client.submission import map_jobs, specs, submitting
from depalma.client.submission.graph_entries import JobEntry, with_keywords, with_variables
from depalma.client.submission.job_fields import NamedDependency
from depalma.client.submission.job_inputs import split_inputs
from depalma.client.submission.specs import JobOptions, PreparedJob
from depalma.errors import DepalmaError
from depalma.model import Dependency
from depalma.model.jobs import MAX_GRAPH, TOO_MANY_JOBS, GraphStep
from depalma.model.submission.best_tasks import split_best
from depalma.model.submission.reuse import ReuseForecast
from depalma.model.text.id_lists import parse_ids
from depalma.model.text.names import normalised

_WHENS = ("ok", "fail", "any")


class _Named(NamedTuple):
    """A `Dependency` on a job of the same graph."""

    job: str
    when: Any = "ok"
    each: bool = False
    files: str = ""


class GraphError(DepalmaError, ValueError):
    """A graph that cannot be submitted, and why."""


class JobGraph:
    """The jobs of one submission. In `after` and `after_each` a name of the graph (`"prepare"`, `"train:any"`) refers
    to that job, also if it is added later."""

    def __init__(self) -> None:
        self._jobs: dict[str, tuple[PreparedJob, list[_Named]]] = {}

    def command(
        self,
        name: str,
        /,
        argv: Sequence[str],
        *,
        cwd: str = "",
        array: int | str | None = None,
        arguments: map_jobs.Arguments | None = None,
        csv: str | os.PathLike[str] | None = None,
        literal_braces: bool = False,
        **options: Unpack[JobOptions],
    ) -> str:
        """Adds a command job, see `Client.command`; returns its name."""
        dependencies, options_left = _split(name, dict(options))
        options_left |= {"cwd": cwd, "array": array, "arguments": arguments, "literal_braces": literal_braces}
        prepared = map_jobs.command_job(argv, options_left | {"csv": csv})
        return self._add(name, prepared, dependencies)

    def map(
        self,
        name: str,
        /,
        fn: Function,
        items: Iterable[Any],
        *more: Iterable[Any],
        strict: bool = True,
        **options: Unpack[specs.FunctionOptions],
    ) -> str:
        """Adds a job with one call an item, see `Client.map`; returns its name."""
        dependencies, options_left = _split(name, dict(options))
        calls = functions.one_call_each(items, *more, strict=strict)
        return self._add(name, specs.function_job(fn, calls, is_map=True, options=options_left), dependencies)

    def _add(self, name: str, prepared: PreparedJob, dependencies: list[_Named]) -> str:
        if name in self._jobs:
            raise GraphError(f"{name}: there are two jobs of this name")
        if len(self._jobs) >= MAX_GRAPH:
            raise GraphError(TOO_MANY_JOBS)
        self._jobs[name] = prepared, dependencies
        return name


class Graph(JobGraph):
    """A graph of a `Client`."""

    def __init__(self, client: CoreOwner) -> None:
        super().__init__()
        self._client = client

    def submit(self) -> dict[str, JobHandle]:
        """Submits all jobs, or none; returns a handle for each name.

        Errors: GraphError for a name that is not there; Rejected, which names the cycle if there is one.
        """
        prepared_jobs = with_projects(core_of(self._client), resolved(self._jobs))
        core_of(self._client).check_futures(one for job in prepared_jobs.values() for one in job.pickles)
        ids = core_of(self._client).run(submitting.submit_graph(list(prepared_jobs.values())))
        expect_notices(core_of(self._client), prepared_jobs.values(), ids)
        return {
            name: JobHandle(self._client, job, prepared)
            for (name, prepared), job in zip(prepared_jobs.items(), ids, strict=True)
        }

    def dry_run(self) -> dict[str, ReuseForecast]:
        """Returns for each name which tasks would be reused, and why the others would run. Nothing is submitted."""
        prepared_jobs = with_projects(core_of(self._client), resolved(self._jobs))
        return core_of(self._client).run(submitting.try_graph(prepared_jobs))


def with_projects(core: ClientCore, jobs: Mapping[str, PreparedJob]) -> dict[str, PreparedJob]:
    """Returns the jobs of a graph with their projects. They share the snapshot that is taken for the first."""
    return {name: core.with_project(jobs[name], in_loop=position > 0) for position, name in enumerate(jobs)}


def expect_notices(core: ClientCore, jobs: Iterable[PreparedJob], ids: Iterable[int]) -> None:
    """Registers the submitted jobs of a graph with the client.

    A function job is watched at once, and not only when the program asks for its results, since they tell where its
    workers are.
    """
    for prepared, job in zip(jobs, ids, strict=True):
        core.submitted.append(job)
        if prepared.spec.kind != "function":
            continue
        core.stream.notices.expect(job, prepared.echo, prepared.spec)
        core.stream.watch(job, JobResults(job))


class GraphFile(TypedDict):
    """The shape of a YAML file of jobs: where it has texts, and where numbers."""

    jobs: dict[str, JobEntry]
    reuse: NotRequired[bool]


def specs_of(document: object, defaults: Mapping[str, Any] | None = None) -> dict[str, PreparedJob]:
    """Returns the jobs of a YAML document, by name: `jobs: {NAME: {command: …, after: …, OPTION: …}}`.

    `command` is a list, or a line for the shell; graph_entries.py has the other keys. `defaults` are options for all
    jobs. Errors: GraphError that names the job and the key.
    """
    if (
        not isinstance(document, dict)
        or set(document) - {"reuse"} != {"jobs"}
        or not isinstance(document["jobs"], dict)
    ):
        keys = ", ".join(map(repr, document)) if isinstance(document, dict) else type(document).__name__
        raise GraphError(f"{keys or 'nothing'} given; allowed: jobs, with a job under each name, and reuse")
    if "reuse" in document:
        defaults = {**(defaults or {}), "reuse": document["reuse"]}
    if not document["jobs"]:
        raise GraphError("jobs: none given; allowed: one or more")
    if len(document["jobs"]) > MAX_GRAPH:
        raise GraphError(TOO_MANY_JOBS)
    prepared_jobs: dict[str, tuple[PreparedJob, list[_Named]]] = {}
    for name, entry in document["jobs"].items():
        if not isinstance(name, str) or not isinstance(entry, dict):
            raise GraphError(f"{name!r}: allowed: a name, and under it a mapping with command")
        try:
            values = with_variables(with_keywords(entry))
        except ValueError as error:
            raise GraphError(f"{name}: {error}") from error
        if values.pop("in_scratch", None) and values.setdefault("cwd", ""):
            raise GraphError(f"{name}: give cwd or in_scratch, not both")
        command = values.pop("command", None)
        if is_line := isinstance(command, str) and bool(command):
            command = [command]
        if not isinstance(command, list) or not command or not all(isinstance(word, str) for word in command):
            raise GraphError(f"{name}: command: {command!r} given; allowed: a list of words, or a line for the shell")
        for option in ("after", "after_each"):
            if (given := values.pop(option, None)) is not None:
                values[option] = _with_id_lists(f"{name}: {option}", given, document["jobs"])
        dependencies, options = _split(name, values)
        options = _with_defaults(options, defaults or {})
        try:
            prepared = map_jobs.command_job(command, options, is_line=is_line)
            # The dependencies were checked when they were read, and may still have names in place of ids.
            msgspec.convert(msgspec.to_builtins(prepared.spec) | {"after": ()}, type=type(prepared.spec))
        except msgspec.ValidationError as error:
            what, _, field = str(error).partition(" - at `$.")
            field = field.rstrip("`")
            given = f"; {entry[field]!r} given" if field in entry else ""
            raise GraphError(f"{name}: {field}: {what[:1].lower()}{what[1:]}{given}") from error
        except (TypeError, ValueError, DepalmaError) as error:
            raise GraphError(f"{name}: {error}") from error
        prepared_jobs[name] = prepared, dependencies
    return resolved(prepared_jobs)


def _with_defaults(options: dict[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a job's options on top of the defaults. An option replaces its default, except that `env` is merged.

    A job with `arguments` gets no default `array`, because the two exclude each other.
    """
    if isinstance(options.get("env"), Mapping):
        options["env"] = {**defaults.get("env", {}), **options["env"]}
    if "arguments" in options:
        options.setdefault("array", None)
    return {**defaults, **options}


def _with_id_lists(where: str, given: object, names: Mapping[str, object]) -> list[object]:
    """Returns the dependencies of a job in a YAML file, with lists of ids such as `3,4,7-9` expanded.

    Errors: GraphError.
    """
    found: list[object] = []
    for one in given if isinstance(given, list) else [given]:
        jobs, colon, when = str(one).partition(":")
        if jobs.isdigit() and jobs in names:
            raise GraphError(f"{where}: {jobs} may be the job with this id or the one of this name; rename the latter")
        try:
            is_list = jobs not in names and re.fullmatch(r"[0-9][0-9,;.\s–-]*", jobs)
            found += [job + colon + when for job in parse_ids(jobs)] if is_list else [one]
        except ValueError as error:
            raise GraphError(f"{where}: {error}") from error
    return found


def _split(name: str, options: dict[str, Any]) -> tuple[list[_Named], dict[str, Any]]:
    """Separates a job's dependencies on names in the graph from its options.

    Returns both; dependencies on ids stay in the options.
    """
    dependencies: list[_Named] = []
    for option in ("after", "after_each"):
        given = options.pop(option, ())
        others = []
        for one in given if isinstance(given, list | tuple | set | frozenset) else (given,):
            text, _, when = one.rpartition(":") if isinstance(one, str) and ":" in one else (one, "", "ok")
            if isinstance(text, str) and not text.isdigit():
                if when not in _WHENS:
                    raise GraphError(
                        f"{name}: {option}: {one!r} given; allowed: a name, or NAME:ok, NAME:fail, NAME:any"
                    )
                dependencies.append(_Named(normalised(text), when, option == "after_each"))
            else:
                others.append(one)
        if others:
            options[option] = others
    try:
        options["inputs"], sources = split_inputs(options.get("inputs"))
    except ValueError as error:
        raise GraphError(f"{name}: {error}") from error
    for source in sources:
        if re.fullmatch(r"[0-9]+(\.[0-9]+)?", split_best(source.job)[0]):
            options["inputs"].append(f"job:{source.job}={source.directory}")
        else:
            dependencies.append(_Named(normalised(source.job), files=source.directory))
    options.setdefault("name", name)
    return dependencies, options


def resolved(prepared_jobs: Mapping[str, tuple[PreparedJob, list[_Named]]], graph: str = "") -> dict[str, PreparedJob]:
    """Returns the jobs with the names in their dependencies replaced by positions in the graph, which are -1, -2 and so
    on.

    Errors: GraphError.
    """
    positions = {normalised(name): -1 - position for position, name in enumerate(prepared_jobs)}
    if len(positions) < len(prepared_jobs):
        raise GraphError(f"two of the names {list(prepared_jobs)!a} are the same but for how their accents are coded")
    jobs = {}
    for name, (prepared, dependencies) in prepared_jobs.items():
        after = []
        for other in dependencies:
            job, task, best = _job_and_task(other.job, positions) if other.files else (other.job, None, None)
            if job not in positions:
                where = f"{name}: {'inputs' if other.files else 'after'}"
                raise GraphError(f"{where}: there is no {other.job!r} in the graph; allowed: {', '.join(positions)}")
            after.append(Dependency(positions[job], other.when, other.each, other.files, task=task, best=best))
        after[:0] = (_in_graph(name, one, positions) for one in prepared.spec.after)
        spec = msgspec.structs.replace(prepared.spec, after=tuple(after), graph=GraphStep(name=graph, step=name))
        jobs[name] = msgspec.structs.replace(prepared, spec=spec)
    return jobs


def _in_graph(step: str, one: Dependency, positions: Mapping[str, int]) -> Dependency:
    """Resolves the name in `checkpoint: ckpt=job:NAME` to a job of the graph, which takes precedence over an earlier
    job of that name. The name in `each_file` must be of the graph, like those of inputs. Errors: GraphError.
    """
    if isinstance(one, NamedDependency) and one.gives_tasks:
        if normalised(one.name) not in positions:
            raise GraphError(
                f"{step}: each_file: there is no {one.name!r} in the graph; allowed: {', '.join(positions)}"
            )
        return Dependency(positions[normalised(one.name)], gives_tasks=True)
    if isinstance(one, NamedDependency) and one.checkpoint:
        name, task, best = _job_and_task(normalised(one.name), positions)
        if name in positions:
            return Dependency(positions[name], one.when, checkpoint=True, checkpoint_task=task, best=best)
    return one


def _job_and_task(text: str, names: Mapping[str, int]) -> tuple[str, int | None, str | None]:
    """Splits `NAME`, `NAME.TASK` or `NAME.best:ORDER` into job, task and order.

    A job that is named `lr0.1` takes precedence over task 1 of `lr0`.
    """
    if text in names:
        return text, None, None
    name, best = split_best(text)
    match = re.fullmatch(r"(.+)\.([0-9]{1,9})", text) if best is None else None
    return (name, None, best) if match is None else (match[1], int(match[2]), None)
