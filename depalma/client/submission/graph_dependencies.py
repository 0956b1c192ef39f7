"""Turns the names by which the steps of a graph wait for each other into their positions."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from depalma.client.submission.job_fields import NamedDependency
from depalma.client.submission.job_inputs import split_inputs
from depalma.client.submission.specs import PreparedJob
from depalma.errors import DepalmaError
from depalma.model import Dependency
from depalma.model.jobs import GraphStep
from depalma.model.submission.best_tasks import split_best
from depalma.model.text.names import normalised

_WHENS = ("ok", "fail", "any")


class Named(NamedTuple):
    """A `Dependency` on a job of the same graph."""

    job: str
    when: Any = "ok"
    each: bool = False
    files: str = ""


#: A job, and what it waits for within its graph.
Step = tuple[PreparedJob, list[Named]]


class GraphError(DepalmaError, ValueError):
    """A graph that cannot be submitted, and why."""


def split_dependencies(name: str, options: dict[str, Any]) -> tuple[list[Named], dict[str, Any]]:
    """Separates a job's dependencies on names in the graph from its options.

    Returns both; dependencies on ids stay in the options.
    """
    dependencies: list[Named] = []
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
                dependencies.append(Named(normalised(text), when, option == "after_each"))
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
            dependencies.append(Named(normalised(source.job), files=source.directory))
    options.setdefault("name", name)
    return dependencies, options


def has_step(graph: str, jobs: Iterable[PreparedJob]) -> bool:
    """Returns whether one of the jobs has the graph's name, which then means that job."""
    return bool(graph) and any(normalised(job.spec.name) == normalised(graph) for job in jobs)


def check_chosen_name(graph: str, steps: Iterable[Step]) -> None:
    """Refuses a name for a graph that would mean one of its steps. Errors: GraphError."""
    if has_step(graph, (job for job, _ in steps)):
        raise GraphError(f"{graph} is the name of both the graph and a step; rename one of them")


def resolved(prepared_jobs: Mapping[str, Step], graph: str = "") -> dict[str, PreparedJob]:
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
        step = msgspec.structs.replace(prepared.spec.graph or GraphStep(step=name), name=graph)
        spec = msgspec.structs.replace(prepared.spec, after=tuple(after), graph=step)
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
