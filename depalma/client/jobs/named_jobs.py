"""Finds the job or the graph that `last` or a name stands for. The masters have the rule (routes/job_names.py)."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Literal

from msgspec.structs import asdict, replace

from depalma.client.api_call import ApiCall
from depalma.client.connecting.login import log_warning
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import storage as storage_routes
from depalma.client.submission.job_fields import NamedDependency
from depalma.errors import Rejected
from depalma.model.attempts.in_task import AGENT_SOCKET, own_attempt
from depalma.model.jobs import Dependency, merged_dependencies
from depalma.model.submission.best_tasks import best_text, split_best
from depalma.model.submission.job_names import GRAPH_PREFIX, is_job_name
from depalma.model.text.id_lists import ids_text

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson, NamedJobJson

#: What is to be done with the jobs of a graph. `change` stands for all other actions that change jobs.
Action = Literal["read", "change", "set", "retry"]
_LISTED = 20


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


def step_of(job: JobViewJson) -> str:
    """Returns a job's key in its graph, or else its name."""
    return job["graph"]["step"] if job["graph"] else job["name"]


def find_graph(text: str) -> ApiCall[list[JobViewJson] | None]:
    """Returns the jobs of the graph that a text stands for; None if it stands for none."""
    found = (yield from newest_named(text)) if is_job_name(text) else None
    return (yield from _steps(found["job"])) if found and found["is_graph"] else None


def find_steps(graph: str) -> ApiCall[dict[str, int]]:
    """Returns the ids of a graph's jobs by their steps. Errors: Rejected (unknown_job)."""
    found = yield from _named(GRAPH_PREFIX + graph.removeprefix(GRAPH_PREFIX))
    return {step_of(job): job["id"] for job in (yield from _steps(found["job"]))}


def chosen_for(action: Action, steps: list[JobViewJson], warn: Callable[[str], None] = log_warning) -> list[int]:
    """Returns the jobs of a graph that an action is to name. Errors: Rejected if there is nothing to retry."""
    if action != "read" and (live := [job for job in steps if not job["archived"]]):
        if action == "set" and (archived := [job["id"] for job in steps if job["archived"]]):
            warn(f"these jobs of the graph are in the archive, and cannot be changed: {ids_text(archived)}")
        steps = live
    ids = {job["id"] for job in steps}
    if action == "retry":  # What another step has cancelled comes back with that step.
        steps = [
            job for job in steps if has_failed(job) or (job["tasks"]["cancelled"] and job["cancelled_for"] not in ids)
        ]
        if not steps:
            raise Rejected(
                "no step of this graph has failed or was cancelled; to repeat it, submit it again", code="rejected"
            )
    return [job["id"] for job in steps]


def has_failed(job: JobViewJson) -> bool:
    """Returns whether a task of a job has failed, even if others still run."""
    return bool(job["tasks"]["failed"] or job["tasks"]["lost"])


def not_one_job(text: str, steps: list[JobViewJson]) -> Rejected:
    """Returns the error for a graph's name where one job is needed."""
    some = ", ".join(f"{step_of(job)} ({job['id']})" for job in steps[:_LISTED]) + ", …" * (len(steps) > _LISTED)
    return Rejected(f"{text} is a graph, but one job is needed here; its steps are {some}", code="bad_field")


def _one_job(text: str, found: NamedJobJson) -> ApiCall[int]:
    if found["is_graph"]:
        raise not_one_job(text, (yield from _steps(found["job"])))
    return found["job"]


def find_job(text: str) -> ApiCall[int]:
    """Returns the id for a name, for `last`, or for a number. Errors: Rejected (unknown_job; bad_field for a graph)."""
    return int(text) if text.isdecimal() else (yield from _one_job(text, (yield from _named(text))))


def find_jobs(text: str, action: Action = "read") -> ApiCall[list[int]]:
    """Returns the id of a job as `find_job` does, or the ids of a graph. Errors: Rejected."""
    if text.isdecimal():
        return [int(text)]
    found = yield from _named(text)
    return chosen_for(action, (yield from _steps(found["job"]))) if found["is_graph"] else [found["job"]]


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
