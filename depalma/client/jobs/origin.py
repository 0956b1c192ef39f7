"""Asks how a result was made. The result is a file of this machine, a job, a task or a graph."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Callable
from typing import TYPE_CHECKING

from depalma.client.api_call import ApiCall
from depalma.client.jobs.named_jobs import find_graph, find_task, newest_named
from depalma.client.routes import origin as origin_routes
from depalma.errors import Rejected
from depalma.model.submission.job_names import is_job_name

if TYPE_CHECKING:
    from depalma.client.routes.json_types import ResultOriginJson

_ID = r"(last|[0-9]+)(\.[0-9]+)?"


def find_origin(
    result: str | os.PathLike[str], tell: Callable[[int], None] = lambda _: None
) -> ApiCall[ResultOriginJson]:
    """Returns the steps behind a result. A text is a file if there is one of that name, unless it is an id or `last`.

    While a file is searched, `tell` gets the number of tasks that remain. Errors: Rejected, OSError.
    """
    if not isinstance(result, str) or (os.path.isfile(result) and not re.fullmatch(_ID, result)):
        try:
            return (yield from _of_file(result, tell))
        except Rejected as error:  # A job is named after its script, which is a file too.
            namesake = (yield from newest_named(result)) if isinstance(result, str) and is_job_name(result) else None
            if namesake is None:
                raise
            what = f"graph of this name, write graph:{namesake['job']}" if namesake["is_graph"] else ""
            what = what or f"job of this name, give its id: {namesake['job']}"
            raise Rejected(f"{error}. For your {what}", code=error.code) from None
    if steps := (yield from find_graph(result)):
        return (yield from origin_routes.of_jobs([f"{steps[0]['id']}-{steps[-1]['id']}"]))
    try:
        job, task = yield from find_task(result)
    except Rejected as error:
        if error.code != "unknown_job" or not is_job_name(result):
            raise
        what = "a directory; name a file in it" if os.path.isdir(result) else "no file here, and no job of yours"
        raise Rejected(f"{result!r} is {what}", code=error.code) from None
    return (yield from origin_routes.of_jobs([job if task is None else f"{job}.{task}"]))


def _of_file(path: str | os.PathLike[str], tell: Callable[[int], None]) -> ApiCall[ResultOriginJson]:
    """Asks by a file's digest until a task with it is found, or the master says that there is none."""
    with open(path, "rb") as file:
        sha256 = hashlib.file_digest(file, "sha256").hexdigest()
    while not (found := (yield from origin_routes.of_file(sha256)))["matches"]:
        tell(found["unsearched"])
    return found
