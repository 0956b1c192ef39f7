"""Submits jobs with their payloads, and fetches payloads. Each function is an `ApiCall`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Struct

from depalma.client import api_call
from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.http.transport import MSGPACK, Request
from depalma.client.jobs import deadlocks
from depalma.client.jobs.named_jobs import spare_sources, with_ids
from depalma.client.output.notebook_display import log_warnings
from depalma.client.routes import blobs as blob_routes
from depalma.client.routes import submissions
from depalma.client.routes.blobs import Body, MakeBody
from depalma.client.submission.sources import SentTogether, futures_in, source_groups
from depalma.client.submission.specs import PreparedJob
from depalma.client.transfers.attachments import Confirmed, attached_of, packed_arguments, upload_attachments
from depalma.model import JobSpec, Payload
from depalma.model.attempts.pilots import CallCounts
from depalma.model.jobs import script_of
from depalma.model.protocols.results import SESSION_HEADER, ResultsRequest
from depalma.model.submission.reuse import ReuseForecast

if TYPE_CHECKING:
    from depalma.client.http.transport import Connections

#: Payloads up to this size are part of the request (the master itself stores them as blobs if they are large);
#: larger ones are uploaded first.
SENT_INLINE_BYTES = 1024 * 1024


class Submitted(Struct, frozen=True):
    """A submitted job, and the master that took it."""

    id: int
    master: str


def store(data: bytes) -> ApiCall[Payload]:
    """Returns bytes as a `Payload`: inline if they fit into a request, and otherwise uploaded as a blob."""
    if len(data) <= SENT_INLINE_BYTES:
        return Payload(inline=data, size_bytes=len(data))
    from depalma.client.transfers import blobs  # Imported late, because it loads the hash library.

    return (yield from blobs.upload(data, for_masters=True))


def submit(
    prepared: PreparedJob, session: str = "", confirmed: Confirmed | None = None, together: SentTogether | None = None
) -> ApiCall[Submitted]:
    """Uploads what a job needs, and creates the job.

    `session` names the client's stream of results. The master adds the job to that stream if it serves the stream
    itself. `confirmed` caches which blobs the masters have, and `together` locates the futures whose calls are in this
    same request.
    """
    make_body = jobs_body([prepared], lambda specs: specs[0], session, confirmed, together)
    created, master = yield from submissions.submit(make_body)
    log_warnings(created)
    submitted = Submitted(created["id"], master)
    deadlocks.note(submitted.id, prepared.spec)
    return submitted


def submit_graph(prepared_jobs: Sequence[PreparedJob]) -> ApiCall[list[int]]:
    """Creates jobs that wait for each other, all or none; returns their ids in order."""
    return [job.id for job in (yield from submit_many(prepared_jobs))]


def try_graph(prepared_jobs: Mapping[str, PreparedJob]) -> ApiCall[dict[str, ReuseForecast]]:
    """Returns by name which tasks of the jobs would be reused. Their files are uploaded, but nothing is submitted."""
    trial = yield from submissions.graph_trial(jobs_body(list(prepared_jobs.values()), lambda specs: {"jobs": specs}))
    return dict(zip(prepared_jobs, decoded(trial["jobs"], list[ReuseForecast]), strict=True))


def submit_many(
    prepared_jobs: Sequence[PreparedJob], session: str = "", together: SentTogether | None = None
) -> ApiCall[list[Submitted]]:
    """Creates jobs, all or none.

    `Submitted.master` is empty unless that master has added the jobs to the stream of results named `session`.
    """
    make_body = jobs_body(prepared_jobs, lambda specs: {"jobs": specs}, session, None, together)
    created, master = yield from submissions.submit_graph(make_body)
    log_warnings(created)
    return [Submitted(job, master) for job in created["ids"]]


def jobs_body(
    prepared_jobs: Sequence[PreparedJob],
    body_of: Callable[[list[JobSpec]], object],
    session: str = "",
    confirmed: Confirmed | None = None,
    together: SentTogether | None = None,
) -> MakeBody:
    """Returns the function that uploads what jobs need and makes a body of their specs, for a route that takes jobs."""
    headers = ((SESSION_HEADER, session),) if session else ()

    def upload_all(is_repeat: bool) -> ApiCall[Body]:
        """Uploads what the jobs need, and returns the request's body.

        `is_repeat` says that the master has missed a blob, so no cache of earlier uploads is trusted.
        """
        yield from spare_sources(one for prepared in prepared_jobs for one in prepared.spec.after)
        jobs = (yield from _with_projects_sent_again(prepared_jobs)) if is_repeat else prepared_jobs
        pickles = (one for prepared in jobs for one in prepared.pickles)
        yield from upload_attachments(pickles, None if is_repeat else confirmed)
        specs = []
        for prepared in jobs:
            specs.append((yield from _with_payloads(prepared, together)))
        return Body(msgspec.msgpack.encode(body_of(specs)), MSGPACK, headers)

    return upload_all


def _with_projects_sent_again(prepared_jobs: Sequence[PreparedJob]) -> ApiCall[list[PreparedJob]]:
    """Uploads the projects, images and hub data of jobs anew, after the cluster has freed one of their blobs.

    Returns the jobs with specs that name the new uploads.
    """
    jobs = list(prepared_jobs)
    projects = {place: job.attached for place, job in enumerate(jobs) if job.attached is not None}

    def send_again(connections: Connections) -> None:
        """Repeats the uploads with blocking I/O, and replaces the entries of `jobs`."""
        for project in projects.values():
            project.forget_uploads()
        for place, project in projects.items():
            new = project.store(lambda call: api_call.run(call, connections.call)).spec
            old = jobs[place].spec
            # A call must not run with files that were edited after it was made. The open job of an executor is exempt:
            # the executor's snapshot may be days old, and all further calls would fail.
            if old.project and new.project and old.project.source != new.project.source and not old.open:
                continue
            spec = msgspec.structs.replace(old, project=new.project, image=new.image, data=new.data)
            jobs[place] = msgspec.structs.replace(jobs[place], spec=spec)

    if projects:  # This reads files and may run uv. As a carried request it does not block an event loop.
        yield Request("PUT", blob_routes.PATH, carry=send_again)
    return jobs


def stored(prepared: PreparedJob) -> ApiCall[JobSpec]:
    """Uploads all that a job needs, and returns its spec with the payloads."""
    yield from upload_attachments(prepared.pickles)
    return (yield from _with_payloads(prepared, None))


def _with_payloads(prepared: PreparedJob, together: SentTogether | None) -> ApiCall[JobSpec]:
    """Uploads a job's function, arguments, stdin and inputs, but no attachments. Returns its spec with the payloads."""
    payloads: dict[str, Any] = {}
    if prepared.spec.after:
        payloads["after"] = yield from with_ids(prepared.spec.after)
    if prepared.spec.open and futures_in([prepared.function]):
        raise ValueError("the function of an open job refers to a future: pass that with each item instead")
    if prepared.arguments:
        payloads["sources"] = source_groups(prepared.function, prepared.arguments, together or {})
        payloads["arguments"] = yield from store(packed_arguments(prepared.arguments))
    if prepared.function:
        payloads["function_pickle"] = yield from store(bytes(prepared.function))
        payloads["attachments"] = attached_of(prepared.function)
    if prepared.stdin:
        payloads["stdin"] = yield from store(prepared.stdin)
    if (script := script_of(prepared.spec)) and script.text.inline:
        payloads["script"] = msgspec.structs.replace(script, text=(yield from store(script.text.inline)))
    if prepared.inputs:
        from depalma.client.transfers.task_archives import upload_inputs  # loads tarfile

        payloads["inputs"] = yield from upload_inputs(prepared.inputs)
    if prepared.own_files is not None:
        from depalma.client.transfers.own_files import upload_own_files

        payloads["each_file"] = yield from upload_own_files(prepared.own_files)
    log_warnings({"warning": prepared.note})
    return msgspec.structs.replace(prepared.spec, **payloads)


def add_tasks(
    job: int, arguments: list[bytes], confirmed: Confirmed | None = None, together: SentTogether | None = None
) -> ApiCall[int]:
    """Adds tasks to an open job and returns the index of the first."""

    def upload_all(is_repeat: bool) -> ApiCall[Body]:
        """Uploads what the calls need, and returns the request's body. `is_repeat` bypasses the cache of uploads."""
        yield from upload_attachments(arguments, None if is_repeat else confirmed)
        payload = yield from store(packed_arguments(arguments))
        sources = source_groups(b"", arguments, together or {})
        added = {"arguments": payload, "count": len(arguments), "sources": sources}
        return Body(msgspec.msgpack.encode(added), MSGPACK)

    return submissions.add_tasks(job, upload_all)


def close_job(job: int, calls: CallCounts | None = None) -> ApiCall[None]:
    """Closes an open job to further tasks. A job of pilots can succeed only with its final `calls`."""
    return submissions.close(job, msgspec.to_builtins(calls))


def results_request(session: str, cursors: Mapping[int, int], without_values: Iterable[int] = ()) -> Request:
    """Returns the request that opens a stream of results."""
    by_text = {str(job): cursor for job, cursor in cursors.items()}
    body = ResultsRequest(session=session, cursors=by_text, without_values=tuple(without_values))
    return submissions.results_request(msgspec.msgpack.encode(body), stream=True)
