"""Finds the job or the graph that `last` or a name stands for. The masters have the rule (routes/job_names.py)."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from msgspec.structs import asdict, replace

from depalma.client.api_call import ApiCall
from depalma.client.jobs.graph_steps import Action, chosen_for, not_one_job, step_of
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import storage as storage_routes
from depalma.client.submission.job_fields import NamedDependency
from depalma.errors import Rejected
from depalma.model.attempts.in_task import AGENT_SOCKET, own_attempt
from depalma.model.jobs import Dependency, merged_dependencies
from depalma.model.submission.best_tasks import best_text, split_best
from depalma.model.submission.job_names import GRAPH_PREFIX, is_job_name

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson, NamedJobJson

#: Gets a sentence if a name means a step although its graph has that name too.
_Tell = Callable[[str], None] | None


def _named(text: str) -> ApiCall[NamedJobJson]:
    """Asks for a name as this process sees it. Errors: Rejected (unknown_job)."""
    return job_routes.named(text, ".".join(own_attempt(os.environ)[:2]) if AGENT_SOCKET in os.environ else "")


def newest_named(name: str) -> ApiCall[NamedJobJson | None]:
    """Returns the job or graph that a name stands for, or None."""
    try:
        return (yield from _named(name))
    except Rejected as error:
        if error.code != "unknown_job":
            raise
        return None


def _steps(first_job: int) -> ApiCall[list[JobViewJson]]:
    """Returns the jobs of a graph that are still known, in its order."""
    return (yield from job_routes.job_list({"graph": first_job, "all": 1}))["jobs"][::-1]


def _steps_if_graph(text: str, found: NamedJobJson, tell: _Tell) -> ApiCall[list[JobViewJson] | None]:
    if tell and found["hides_graph"]:
        tell(f"{text} is only the step of that name (job {found['job']}); {GRAPH_PREFIX}{text} means all steps")
    return (yield from _steps(found["job"])) if found["is_graph"] else None


def find_graph(text: str, tell: _Tell = None) -> ApiCall[list[JobViewJson] | None]:
    """Returns the jobs of the graph that a text stands for; None if it stands for none."""
    found = (yield from newest_named(text)) if is_job_name(text) else None
    return (yield from _steps_if_graph(text, found, tell)) if found else None


def find_steps(graph: str) -> ApiCall[dict[str, int]]:
    """Returns the ids of a graph's jobs by their steps. Errors: Rejected (unknown_job)."""
    found = yield from _named(GRAPH_PREFIX + graph.removeprefix(GRAPH_PREFIX))
    return {step_of(job): job["id"] for job in (yield from _steps(found["job"]))}


def _one_job(text: str, found: NamedJobJson) -> ApiCall[int]:
    if found["is_graph"]:
        raise not_one_job(text, (yield from _steps(found["job"])))
    return found["job"]


def find_job(text: str) -> ApiCall[int]:
    """Returns the id for a name, for `last`, or for a number. Errors: Rejected (unknown_job; bad_field for a graph)."""
    return int(text) if text.isdecimal() else (yield from _one_job(text, (yield from _named(text))))


def find_jobs(text: str, action: Action = "read", tell: _Tell = None) -> ApiCall[list[int]]:
    """Returns the id of a job as `find_job` does, or the ids of a graph. Errors: Rejected."""
    if text.isdecimal():
        return [int(text)]
    found = yield from _named(text)
    steps = yield from _steps_if_graph(text, found, tell)
    return [found["job"]] if steps is None else chosen_for(action, steps)


def find_task(text: str) -> ApiCall[tuple[int, int | None]]:
    """Returns the job's id, and the task's index or None, for a name, `last` or a number that may end with `.TASK`.

    A job that is named `lr0.1` takes precedence over task 1 of the job `lr0`. Errors: Rejected (unknown_job).
    """
    if best := (yield from find_best(text)):
        return best[0], (yield from job_routes.task(f"{best[0]}.{best_text(best[1])}"))["index"]
    match = re.fullmatch(r"(.+)\.([0-9]{1,9})", text)
    if match is None:
        return (yield from find_job(text)), None
    if not is_job_name(text):
        return (yield from find_job(match[1])), int(match[2])
    if found := (yield from newest_named(text)):
        return (yield from _one_job(text, found)), None
    if found := (yield from newest_named(match[1])):
        return (yield from _one_job(match[1], found)), int(match[2])
    raise Rejected(f"you have no job named {text!r}; see: depalmactl jobs --me --all", code="unknown_job")


def find_best(text: str) -> ApiCall[tuple[int, str] | None]:
    """Returns the job's id and the order in a text like `sweep.best:loss`, unless a job has that text as its name."""
    name, order = split_best(text)
    return None if order is None or (yield from newest_named(text)) else ((yield from find_job(name)), order)


def spare_sources(after: Iterable[Dependency]) -> ApiCall[None]:
    """Protects the jobs whose files or checkpoint a new job takes, so that its uploads do not evict them."""
    jobs = []
    for one in after:
        if one.files or one.checkpoint or one.gives_tasks:
            with contextlib.suppress(Rejected):  # The submission reports an unknown name.
                jobs.append((yield from _with_id(one)).job if isinstance(one, NamedDependency) else one.job)
    yield from storage_routes.spare([job for job in jobs if job > 0])


def with_ids(after: Iterable[Dependency]) -> ApiCall[tuple[Dependency, ...]]:
    """Returns dependencies with ids in place of names. Errors: Rejected (unknown_job)."""
    found = []
    for one in after:
        if isinstance(one, NamedDependency) and one == NamedDependency(0, one.when, name=one.name):  # It only waits.
            found += [Dependency(job, one.when) for job in (yield from find_jobs(one.name))]
        else:
            found.append((yield from _with_id(one)) if isinstance(one, NamedDependency) else one)
    if any(one.job_name or one.checkpoint_task is not None for one in found):
        # Whoever starts from the checkpoint of one task need not wait for the other tasks.
        found = [replace(one, task=one.checkpoint_task) if one.checkpoint and not one.files else one for one in found]
    return merged_dependencies(found)


def _with_id(one: NamedDependency) -> ApiCall[Dependency]:
    """Resolves the name in a dependency. Only one that takes files or a checkpoint may name a single task."""
    fields = asdict(one)
    text = fields.pop("name")
    if (one.files or one.checkpoint) and (best := (yield from find_best(text))):
        name = split_best(text)[0]
        fields |= {"job": best[0], "best": best[1], "job_name": name if is_job_name(name) else ""}
    elif one.files or one.checkpoint:
        fields["job"], task = yield from find_task(text)
        fields["checkpoint_task" if one.checkpoint else "task"] = task
        if is_job_name(text):
            fields["job_name"] = text if task is None else text.rpartition(".")[0]
    else:
        fields["job"] = yield from find_job(text)
    return Dependency(**fields)
