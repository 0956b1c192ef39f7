"""/v1/jobs/{job}/like: submit a job again, with changes.

The master makes the copy, since no client is ever shown the environment of a job.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any

import msgspec
from aiohttp import web
from msgspec.structs import asdict, replace

from depalma import items
from depalma.api.context import Api
from depalma.api.permissions import refusal
from depalma.api.problems import Problem
from depalma.api.request_parsing import BodyDecoder
from depalma.api.route import Mode, Permission, Route
from depalma.api.routes.archived_jobs import ForgottenJob
from depalma.api.routes.jobs import find_job, submit_spec, try_spec
from depalma.api.schemas import JobCreated
from depalma.blobs.attached import payloads_of_spec
from depalma.blobs.errors import UnknownBlob
from depalma.model import JobSpec, Payload
from depalma.model.arrays import MAX_LISTED_INDICES, indices_of
from depalma.model.job_changes import changed_spec
from depalma.model.jobs import OPTIONS, shown_argv
from depalma.model.names import with_normalised_names
from depalma.model.nesting import PARENT
from depalma.model.policy_views import TrialView
from depalma.model.submit_directory import SUBMIT_DIR, SUBMIT_DIR_ID
from depalma.state.jobs import Job

#: A JobSpec in which every field may be missing.
SpecChanges: Any = msgspec.defstruct(
    "SpecChanges",
    [(field.name, field.type | msgspec.UnsetType, msgspec.UNSET) for field in msgspec.structs.fields(JobSpec)],
    frozen=True,
    forbid_unknown_fields=True,
)


class SimilarJob(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    changes: SpecChanges = SpecChanges()


_SIMILAR = BodyDecoder(SimilarJob)
_NOT_COPIED = {option.field: option.default for option in OPTIONS.values() if not option.copied}


async def submit(api: Api, request: web.Request) -> web.StreamResponse:
    """Creates a job like another one."""
    return await submit_spec(api, request, await _wanted_spec(api, request))


async def dry_run(api: Api, request: web.Request) -> web.StreamResponse:
    """Predicts where and when a job like another one would start."""
    return await try_spec(api, request, await _wanted_spec(api, request))


async def _wanted_spec(api: Api, request: web.Request) -> JobSpec:
    wanted: SimilarJob = await api.parsed(request, _SIMILAR)
    await api.state_at_rest()
    try:
        job = find_job(api, request.match_info["job"])
    except ForgottenJob as forgotten:
        raise ForgottenJob(forgotten.job, "the archive has neither its environment nor its files") from None
    # A copy could print the secrets in its environment, which are hidden even from administrators.
    is_of_another_user = job.submitted_by and api.caller.name not in (job.submitted_by, job.spec.user)
    if not api.caller.owns(job) or is_of_another_user:
        raise refusal(f"job {job.id} is not yours, so you may not submit a copy of it")
    changes = {name: value for name, value in asdict(wanted.changes).items() if value is not msgspec.UNSET}
    spec = with_normalised_names(_copy_of(job, changes))
    if "count" in changes and "arguments" not in changes and spec.arguments is not None:
        spec = replace(spec, arguments=await _chosen_arguments(api, job, spec, spec.arguments))
    if not api.caller.claims_names and "user" not in changes:
        spec = replace(spec, user=api.caller.name)
    if not job.reruns().in_this_job:
        await _require_data(api, job, spec)
    return spec


async def _require_data(api: Api, job: Job, copy: JobSpec) -> None:
    """Errors: Problem unknown_blob if the copy needs attachments that were deleted after the job had succeeded."""
    blobs = api.services.blobs
    try:
        for needed in set(payloads_of_spec(copy)).intersection(payloads_of_spec(job.spec)):
            for digest in needed.digests(await blobs.attachments(needed.payload)):
                await blobs.ensure_majority(digest)
    except UnknownBlob:
        why = "the data that its calls were sent with was deleted after they had succeeded"
        raise Problem("unknown_blob", f"job {job.id} cannot be copied: {why}; run its program again") from None


def _copy_of(job: Job, changes: dict[str, Any]) -> JobSpec:
    """Returns the specification without what tied it to its moment: its start, its dependencies and its parent."""
    if job.removed:
        raise Problem("job_removed", f"the files of job {job.id} were removed, so it cannot be copied")
    if not job.reruns().in_a_copy and "arguments" not in changes:
        raise Problem("bad_field", f"job {job.id} got its tasks after its submission, so it cannot be copied; retry it")
    if "inputs" in changes and "argv" not in changes and shown_argv(job.spec) != job.spec.argv:
        raise Problem("bad_field", f"the script of job {job.id} is among its inputs; to replace these, name it again")
    if job.spec.hosts and "count" in changes and "hosts" not in changes:
        raise Problem("bad_field", f"job {job.id} runs over several hosts; with another array, give the hosts too")
    if changes.get("hosts") and not changes.get("indices") and job.total > (job.spec.hosts or 1):
        raise Problem("bad_field", f"job {job.id} is an array; with another number of hosts, give the array too")
    # Hosts prefer the directory of the submission to any other, so a copy that needs another one has to forget it.
    moves = "cwd" in changes or any(map(changes.get, ("inputs", "outputs", "data")))
    dropped = (PARENT, SUBMIT_DIR, SUBMIT_DIR_ID) if moves else (PARENT,)
    env = {name: value for name, value in job.spec.env.items() if name not in dropped}
    inputs_from_jobs = tuple(dependency for dependency in job.spec.after if dependency.files)
    spec = replace(job.spec, **_NOT_COPIED | {"after": inputs_from_jobs})
    if "count" in changes:
        spec = replace(spec, first_index=0, indices=())
    if "after" in changes and not any(dependency.files for dependency in changes["after"]):
        changes = changes | {"after": inputs_from_jobs + changes["after"]}
    return changed_spec(spec, changes | {"env": env | changes.get("env", {})})


async def _chosen_arguments(api: Api, job: Job, wanted: JobSpec, packed: Payload) -> Payload:
    """Returns the arguments of those tasks of a map whose indices the copy has."""
    if job.spec.kind != "command" or wanted.count > MAX_LISTED_INDICES:
        raise Problem("bad_field", f"only up to {MAX_LISTED_INDICES:,} tasks of a map of commands can be chosen")
    known = indices_of(job.spec)
    chosen = []
    for index in indices_of(wanted):
        position = bisect_left(known, index)
        if position == len(known) or known[position] != index:
            raise Problem("bad_field", f"job {job.id} has no task with the index {index}")
        if packed.digest:
            chosen.append(await api.services.blobs.item(packed.digest, position))
        else:
            chosen.append(items.read(packed.inline, position))
    data = items.pack(chosen)
    return Payload(inline=data, size_bytes=len(data))


ROUTES = (
    Route("POST", "/v1/jobs/{job}/like", Permission.SUBMIT, submit, Mode.WRITE, "Submit a job again, with changes",
          body=_SIMILAR, returns=JobCreated, status=201),
    Route("POST", "/v1/jobs/{job}/like/trial", Permission.SUBMIT, dry_run, Mode.WRITE,
          "Predict where and when such a job would start", body=_SIMILAR, returns=TrialView),
)  # fmt: skip
