"""What the view of a single job has beyond a row of a list: what it asks for, uses and waits for."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import lru_cache, partial
from itertools import islice
from pathlib import Path

from aiohttp import web
from msgspec.structs import replace

from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.blob_files.pulling import Holder
from depalma.common.event_loop import in_slices
from depalma.common.files import archive, task_files
from depalma.common.files.names import escaped
from depalma.errors import ArchiveError
from depalma.master.api.command_copies import has_quoted_places
from depalma.master.api.context import Api, now
from depalma.master.api.views.caches import CACHES, dependencies_of
from depalma.master.scheduler.candidates import reduced_slots
from depalma.master.state.jobs import Job
from depalma.master.state.queries.progress import current_use, job_warnings, time_left_s, warned_tasks
from depalma.master.state.queries.verdict import Verdict, is_fetching_data, repeated_returns, verdict_of
from depalma.master.state.queue.nested_jobs import lineage
from depalma.model import JobSpec, JobView, Payload
from depalma.model.api.views import Asked, AskedOption
from depalma.model.api.visibility import Audience, audience_of
from depalma.model.data.digests import is_chunked
from depalma.model.data.each_file import source_in_words
from depalma.model.data.task_parts import is_array
from depalma.model.jobs import OPTIONS
from depalma.model.submission.typed_commands import command_line, is_strict

#: The names of inputs are only in their archive. A view reads no more of it than this.
_LISTED_BYTES, _LISTED_FILES = 16 * 1024 * 1024, 20
#: `show` and the web UI have rows of their own for these fields. They list every other option by its label.
_WITH_OWN_ROWS = {*Asked.__struct_fields__, *JobView.__struct_fields__} - {"survive_s", "checkpoint", "readers"}
_LISTED_OPTIONS = [
    option
    for option in OPTIONS.values()
    if option.label and option.field not in _WITH_OWN_ROWS and audience_of(JobSpec, option.field) <= Audience.READERS
]
_HOST_ANSWERS_S = 2.0
_REMEMBERED_ARCHIVES = 256
_names_on_hosts: dict[str, tuple[str, ...]] = {}  #: by the digest of their archive


async def with_details(api: Api, request: web.Request, job: Job, view: JobView) -> JobView:
    """Returns the view of a live or archived job with all its fields filled."""
    state, spec = api.state, job.spec
    has_parent = any(above is not job for above in lineage(job, state.jobs))
    return replace(
        view,
        asked=_asked(spec, await input_names(api, spec.inputs)),
        command_line=command_line(spec) or view.command,
        uses=current_use(state, job),
        warnings=job_warnings(state, job),
        warned_tasks=warned_tasks(state, job),
        time_left_s=time_left_s(state, job, now()),
        verdict=(await find_verdict(api, job)).line
        if job.queued or job.awaiting_room or is_fetching_data(job) or repeated_returns(job)
        else "",
        after=dependencies_of(spec),
        dependents=await in_slices(request.app[CACHES].dependents.of(state, job.id)),
        parent=f"{spec.parent.job}.{spec.parent.task}" if spec.parent and has_parent else "",
        children=await in_slices(request.app[CACHES].children.of(state, job.id)),
    )


def _asked(spec: JobSpec, inputs: tuple[str, ...]) -> Asked:
    """Returns what a job has asked for, as `show` and the web UI list it. `inputs` are the names of its input files."""
    fields = {name: getattr(spec, name) for name in Asked.__struct_fields__ if name in JobSpec.__struct_fields__}
    fields |= {
        "resources": spec.resources or {},
        "inputs": inputs,
        "is_array": is_array(spec),
        "has_script": bool(spec.script),
        "is_shell_line": bool(spec.line),
        "is_strict": bool(spec.line) and is_strict(spec),
        "fills_quotes": has_quoted_places(spec) if spec.kind == "command" and spec.arguments is not None else None,
        "image": spec.image and spec.image.summary(),
    }
    used = (option for option in _LISTED_OPTIONS if option.is_used_by(spec))
    shown = replace(spec, entrypoint="none") if spec.entrypoint == "" else spec  # Clients leave out empty rows.
    texts = {"each_file": source_in_words(spec)}
    fields["options"] = tuple(
        AskedOption(one.field, one.label, str(one.kind), texts.get(one.field, getattr(shown, one.field)))
        for one in used
    )
    return Asked(**fields, inputs_bytes=spec.inputs.size_bytes if spec.inputs else 0)


async def input_names(api: Api, inputs: Payload | None) -> tuple[str, ...]:
    """Returns the names of the first files in a job's archive of inputs; none if it cannot be read in time.

    A view must not wait for a transfer, so only the beginning is read of an archive that is on a host.
    """
    blobs = api.services.blobs
    if inputs is None:
        return ()
    digest = inputs.digest
    if blobs.has(digest):
        return await asyncio.to_thread(_names_in_file, blobs.path(digest))
    if digest not in _names_on_hosts and is_chunked(digest) and blobs.hosts.holders(digest):
        with suppress(TimeoutError, UnknownBlob, BadBlob):
            reading = blobs.tasks.run(("names", digest), partial(_read_names, blobs.hosts.holders(digest)[0], digest))
            await asyncio.wait_for(reading, _HOST_ANSWERS_S)
    return _names_on_hosts.get(digest, ())


async def _read_names(holder: Holder, digest: str) -> None:
    """Reads the beginning of an archive from a holder, and caches the names of its first files."""
    manifest = await holder.manifest(digest)
    beginning = bytearray()
    for batch in manifest.batches(range(len(manifest))):
        beginning += await holder.read(digest, batch)
        if len(beginning) > _LISTED_BYTES:
            break
    _names_on_hosts[digest] = await asyncio.to_thread(_names_in, bytes(beginning))
    if len(_names_on_hosts) > _REMEMBERED_ARCHIVES:
        del _names_on_hosts[next(iter(_names_on_hosts))]


@lru_cache(maxsize=_REMEMBERED_ARCHIVES)
def _names_in_file(path: Path) -> tuple[str, ...]:
    """Returns the names of the first files in a stored archive. A blob never changes, so the result is cached."""
    return _names_in(path)


def _names_in(source: Path | bytes) -> tuple[str, ...]:
    """Returns the names of an archive's first files, without Depalma's own. Stops silently at damage or a cut."""
    names, read_bytes = [], 0
    with suppress(ArchiveError, OSError):  # its tasks will say what is wrong with it
        for name, size_bytes, _ in islice(archive.files_in(source, task_files.LIMITS), _LISTED_FILES):
            if not name.startswith(".depalma/"):
                names.append(escaped(name))
            read_bytes += size_bytes
            if read_bytes > _LISTED_BYTES:
                break
    return tuple(names)


async def find_verdict(api: Api, job: Job) -> Verdict:
    """Returns why a job waits, also for reasons that only the leader knows."""
    quotes = api.caller.quotes(job)
    if not api.leads:
        return await in_slices(verdict_of(api.state, job, {}, quotes=quotes))
    missing_data = api.services.sessions.review.missing_data.reason(job.id, quotes)
    percent = api.services.sessions.environments.percent_installed(job.request.environment)
    return await in_slices(verdict_of(api.state, job, _withheld_hosts(api, job), missing_data, quotes, percent))


def failing_hosts(api: Api, job: Job) -> dict[str, str]:
    """Returns the hosts that get no task of the job because it has failed there, each with the reason."""
    sessions = api.services.sessions
    return sessions.review.pauses.hosts_of(job.id) | sessions.environments.failed_hosts(job.request.environment)


def _withheld_hosts(api: Api, job: Job) -> dict[str, str]:
    """Returns the hosts that cannot take the job for a reason that only the leader knows, each with that reason."""
    offers = api.services.free_capacity()
    reduced = reduced_slots(offers)
    withheld = {}
    for name, host in api.state.hosts.items():
        offer = offers.get(name)
        if offer is None:
            withheld[name] = "its agent is not ready"
        elif (closed := offer.closed_gpus(host.taken)) and host.choose_gpus(job.request, host.taken, closed) is None:
            is_failing = any(each.check == "gpu" for each in api.services.sessions.health.problems_of(name))
            withheld[name] = "its GPUs fail" if is_failing else "other programs use its GPUs"
        elif name in reduced and host.used and reduced[name] < host.used + job.request.slots:
            withheld[name] = "other programs use its CPUs"
    return withheld | failing_hosts(api, job)
