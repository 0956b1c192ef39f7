"""Finds the job that `last` or a name stands for: the caller's newest, or the newest of that name.

The master resolves `last`. Names are looked up in the list of jobs, which includes the archive.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable

from msgspec.structs import asdict, replace

from depalma.client.api_call import ApiCall
from depalma.client.connecting.login import login_name
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import storage as storage_routes
from depalma.client.routes import users as user_routes
from depalma.client.submission.job_fields import NamedDependency
from depalma.errors import Rejected
from depalma.model.attempts.in_task import JOB_USER
from depalma.model.jobs import Dependency, merged_dependencies
from depalma.model.submission.best_tasks import best_text, split_best
from depalma.model.submission.job_names import is_job_name


def newest_named(name: str) -> ApiCall[int | None]:
    """Returns the id of the caller's newest job of this name, or None.

    Jobs of other users do not count, or anybody could redirect a subcommand by submitting a job of the same name.
    """
    caller = yield from user_routes.whoami()
    user = caller["name"] if caller["proven"] else os.environ.get(JOB_USER, login_name())
    literal = re.sub(r"[*?[]", r"[\g<0>]", name)  # The filter is a glob pattern, so wildcards are escaped.
    return (yield from _newest(name=literal, user=user))


def _newest(**filters: str) -> ApiCall[int | None]:
    """Returns the id of the newest job that matches the filters, however long ago it ended; None if there is none."""
    found = (yield from job_routes.job_list({**filters, "all": 1}, limit=1))["jobs"]
    return found[0]["id"] if found else None


def find_job(text: str) -> ApiCall[int]:
    """Returns the id for a name, for `last`, or for a number. Errors: Rejected (unknown_job)."""
    if not is_job_name(text):
        return int(text) if text.isdecimal() else (yield from job_routes.job(text))["id"]
    job = yield from newest_named(text)
    if job is None:
        raise _unknown(text)
    return job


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
    for name, task in ((text, None), (match[1], int(match[2]))):
        if job := (yield from newest_named(name)):
            return job, task
    raise _unknown(text)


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


def _unknown(name: str) -> Rejected:
    return Rejected(f"you have no job named {name!r}; see: depalmactl jobs --me --all", code="unknown_job")
