"""Asks how a result was made. The result is a file of this machine, a job, a task or a graph."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from depalma.client.api_call import ApiCall
from depalma.client.jobs.named_jobs import find_task, newest_named
from depalma.client.routes import origin as origin_routes
from depalma.errors import Rejected
from depalma.model.submission.job_names import is_job_name

if TYPE_CHECKING:
    from depalma.client.routes.json_types import ResultOriginJson


def find_origin(
    result: str | os.PathLike[str], tell: Callable[[int], None] = lambda _: None
) -> ApiCall[ResultOriginJson]:
    """Returns the steps behind a result. A text is a file if there is one of that name, unless it is an id or `last`.

    While a file is searched, `tell` gets the number of tasks that remain. Errors: Rejected, OSError.
    """
    if not isinstance(result, str) or (is_job_name(result) and os.path.isfile(result)):
        try:
            return (yield from _of_file(result, tell))
        except Rejected as error:  # A job is named after its script, which is a file too.
            if isinstance(result, str) and (namesake := (yield from newest_named(result))):
                raise Rejected(
                    f"{error}. For your job of this name, give its id: {namesake}", code=error.code
                ) from None
            raise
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
