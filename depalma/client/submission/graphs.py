"""Graphs of jobs that wait for each other, submitted together."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Unpack

from msgspec.structs import replace

from depalma.client import functions
from depalma.client.core import ClientCore, CoreOwner, core_of
from depalma.client.functions import Function
from depalma.client.jobs.handles import JobHandle
from depalma.client.results.job_results import JobResults
from depalma.client.submission import map_jobs, specs, submitting
from depalma.client.submission.graph_dependencies import (
    GraphError,
    Named,
    Step,
    check_chosen_name,
    resolved,
    split_dependencies,
)
from depalma.client.submission.specs import JobOptions, PreparedJob
from depalma.model.data.submit_directory import needs_other_directory
from depalma.model.jobs import MAX_GRAPH, TOO_MANY_JOBS, script_of
from depalma.model.submission.reuse import ReuseForecast
from depalma.model.submission.scripts import script_place


class JobGraph:
    """The jobs of one submission. In `after` and `after_each` a name of the graph (`"prepare"`, `"train:any"`) refers
    to that job, also if it is added later."""

    def __init__(self, name: str = "") -> None:
        self.name = name  #: stands for all its jobs once they are submitted
        self._jobs: dict[str, Step] = {}
        self._file_name = ""  #: a step may have this name too, since nobody has chosen it for the graph

    def load(
        self, path: str | os.PathLike[str], /, parameters: Mapping[str, object] = {}, **options: Unpack[JobOptions]
    ) -> list[str]:
        """Adds the steps of a YAML file, as `depalmactl submit -f` reads it; returns their names.

        `options` are defaults for these steps. A graph without a name gets the file's. Errors: GraphError.
        """
        from depalma.client.submission.graph_files import read_graph  # loads YAML

        given = {key: value for key, value in specs.rereadable(options).items() if value is not None}
        name, steps = read_graph(path, parameters, given)
        if not self.name:
            self.name, self._file_name = name, Path(path).stem
        return [self._add(key, *step) for key, step in steps.items()]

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
        dependencies, options_left = split_dependencies(name, dict(options))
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
        dependencies, options_left = split_dependencies(name, dict(options))
        calls = functions.one_call_each(items, *more, strict=strict)
        return self._add(name, specs.function_job(fn, calls, is_map=True, options=options_left), dependencies)

    def _add(self, name: str, prepared: PreparedJob, dependencies: list[Named]) -> str:
        if name in self._jobs:
            raise GraphError(f"{name}: there are two jobs of this name")
        if len(self._jobs) >= MAX_GRAPH:
            raise GraphError(TOO_MANY_JOBS)
        if self.name != self._file_name:
            check_chosen_name(self.name, [(prepared, dependencies)])
        self._jobs[name] = prepared, dependencies
        return name


class Graph(JobGraph):
    """A graph of a `Client`."""

    def __init__(self, client: CoreOwner, name: str = "") -> None:
        super().__init__(name)
        self._client = client

    def submit(self) -> dict[str, JobHandle]:
        """Submits all jobs, or none; returns a handle for each name.

        Errors: GraphError for a name that is not there; Rejected, which names the cycle if there is one.
        """
        prepared_jobs = with_projects(core_of(self._client), resolved(self._jobs, self.name))
        core_of(self._client).check_futures(one for job in prepared_jobs.values() for one in job.pickles)
        ids = core_of(self._client).run(submitting.submit_graph(list(prepared_jobs.values())))
        expect_notices(core_of(self._client), prepared_jobs.values(), ids)
        return {
            name: JobHandle(self._client, job, prepared)
            for (name, prepared), job in zip(prepared_jobs.items(), ids, strict=True)
        }

    def dry_run(self) -> dict[str, ReuseForecast]:
        """Returns for each name which tasks would be reused, and why the others would run. Nothing is submitted."""
        prepared_jobs = with_projects(core_of(self._client), resolved(self._jobs, self.name))
        return core_of(self._client).run(submitting.try_graph(prepared_jobs))


def with_projects(core: ClientCore, jobs: Mapping[str, PreparedJob]) -> dict[str, PreparedJob]:
    """Returns the jobs of a graph with their projects. They share the snapshot that is taken for the first."""
    return {name: placed(core.with_project(jobs[name], in_loop=position > 0)) for position, name in enumerate(jobs)}


def placed(job: PreparedJob) -> PreparedJob:
    """Returns a step that has got its project, with the place of its script in that.

    A step such as `./program` stays out of the caller's directory if it has a project or the files of a job.
    """
    spec = job.spec
    if script := script_of(spec):
        spec = replace(spec, script=replace(script, place=script_place(spec, f"{script.beside}/{script.name}")))
    if spec.submit_directory and not spec.cwd and needs_other_directory(spec):
        spec = replace(spec, submit_directory=None)
    return replace(job, spec=spec)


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
