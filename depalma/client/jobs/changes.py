"""Calls that change a job, retry it or submit a copy of it, given the options of the Python clients."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from depalma.client.api_call import ApiCall
from depalma.client.http.transport import MSGPACK
from depalma.client.jobs import calls
from depalma.client.jobs.named_jobs import find_task, spare_sources, with_ids
from depalma.client.options import ChangeOptions
from depalma.client.output.notebook_display import log_warnings
from depalma.client.project.request import paths_from_top
from depalma.client.results.job_results import JobResults
from depalma.client.routes import job_control, submissions
from depalma.client.routes import storage as storage_routes
from depalma.client.routes.blobs import Body
from depalma.client.submission import specs, submitting
from depalma.client.submission.job_fields import as_changes, fields_of

if TYPE_CHECKING:
    from depalma.client.results.stream import ResultStream
    from depalma.client.routes.json_types import FunctionJobJson


def changes_of(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns `ChangeOptions` as the API names them. Errors: TypeError, ValueError."""
    allowed = ChangeOptions.__annotations__.keys()
    for name in options.keys() - allowed:
        raise TypeError(f"{name!r} cannot be changed in a submitted job; allowed: {', '.join(allowed)}")
    return as_changes(fields_of(options))


def change(jobs: list[int], options: Mapping[str, Any], **fields: Any) -> ApiCall[list[int]]:
    """Applies `ChangeOptions` to jobs, and returns the jobs that have changed."""
    answer = yield from job_control.change("set", jobs, {"changes": changes_of(options) or None, **fields})
    log_warnings(answer)
    return answer["changed"]


def retry(stream: ResultStream, jobs: list[int], options: Mapping[str, Any]) -> ApiCall[list[int]]:
    """Retries jobs with `ChangeOptions`, and returns those that run again or have changed.

    It warns if a job's project or inputs were edited since its submission, as the retry lacks those edits.
    """
    from depalma.client.jobs.outdated_inputs import notes_on_inputs
    from depalma.client.jobs.outdated_projects import notes_on_edits

    answer = yield from job_control.change("retry", jobs, {"changes": changes_of(options) or None, "cancelled": True})
    _expect_notices(stream, answer.get("function_jobs", ()))
    log_warnings(answer)
    log_warnings({"warnings": (yield from notes_on_edits(answer["changed"]))})
    log_warnings({"warnings": (yield from notes_on_inputs(answer["changed"]))})
    return answer["changed"]


def submit_like(stream: ResultStream, earlier: int | str, options: Mapping[str, Any], **fields: Any) -> ApiCall[int]:
    """Submits a copy of a job or task in which these `JobOptions` and `fields` are replaced, and returns its id."""
    from depalma.client.jobs.outdated_inputs import notes_on_inputs
    from depalma.client.jobs.outdated_projects import notes_on_edits

    if specs.project_options(options):
        raise TypeError("a copy keeps the project of its job, and its image; for others, submit a new job")
    job, task = (yield from find_task(earlier)) if isinstance(earlier, str) else (earlier, None)
    options = specs.rereadable(options)
    changes = as_changes(specs.fields(options)) | fields
    if options.get("reuse") is None:  # A copy with `no_reuse` is sealed only if its job was.
        changes.pop("reuse", None)
    yield from storage_routes.spare([job])
    if "after" in changes:
        changes["after"] = yield from with_ids(changes["after"])
        yield from spare_sources(changes["after"])
    files = {name: options[name] for name in ("inputs", "stdin") if options.get(name) is not None}
    # The command is a dummy: this spec only serves to upload the files that replace those of the earlier job.
    # The new data sets are there to be compared with the inputs.
    with_files = specs.command_job(["true"], options=files | {"data": options.get("data")})
    if "outputs" in changes or "checkpoint" in changes:
        asked = (yield from calls.job(job)).asked
        directory = asked.project.directory if asked and asked.project else ""
        changes |= paths_from_top(directory, changes.get("outputs", ()), changes.get("checkpoint", ""))

    def upload_all(_is_repeat: bool) -> ApiCall[Body]:
        """Uploads the new data and files of the copy, and returns the body of the request that names them."""
        sent = dict(changes)
        if any(data.needs_pin for data in changes.get("data", ())):
            from depalma.client.hub.sending import pinned

            sent["data"] = yield from pinned(changes["data"], lambda line: None)
        uploaded = yield from submitting.stored(with_files)
        # An empty value removes the job's files, while `inputs=["job:42"]` uploads nothing and leaves them.
        sent |= {name: getattr(uploaded, name) for name in files if getattr(uploaded, name) or not files[name]}
        body = {"changes": sent} if task is None else {"changes": sent, "task": task}
        return Body(msgspec.msgpack.encode(body), MSGPACK)

    answer = yield from submissions.submit_like(job, upload_all)
    _expect_notices(stream, answer.get("function_jobs", ()))
    log_warnings({**answer, "warnings": [answer.get("note"), *(yield from notes_on_edits([job], task))]})
    log_warnings({"warnings": (yield from notes_on_inputs([answer["id"]]))})
    return answer["id"]


def _expect_notices(stream: ResultStream, jobs: Iterable[FunctionJobJson]) -> None:
    """Has the client warn about retried or copied jobs, and wait for their workers, as it does for new ones."""
    for job in jobs:
        if stream.notices.expect_rerun(job).must_be_watched:
            stream.watch(job["id"], JobResults(job["id"]))
