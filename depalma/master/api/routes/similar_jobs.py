"""/v1/jobs/{job}/like: submit a job again, with changes.

The master makes the copy, since no client is ever shown the environment of a job.
"""

from __future__ import annotations

import os
import shlex
from functools import partial
from typing import Any

import msgspec
from aiohttp import web
from msgspec.structs import asdict, replace

from depalma.common.blob_files.errors import UnknownBlob
from depalma.master.api.command_copies import (
    NO_COMMAND,
    changed_meaning,
    check_image_command,
    edited_fields,
    like_words,
    with_script_of,
    with_values_of,
)
from depalma.master.api.context import Api
from depalma.master.api.copied_software import check_software, completed_image_changes
from depalma.master.api.edited_scripts import editable_text, with_edited_script
from depalma.master.api.newer_inputs import checkpoint_option, warning_of_newer_inputs
from depalma.master.api.permissions import may_copy, refusal
from depalma.master.api.previews import PREVIEW_QUERY, ask_first
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import ForgottenJob
from depalma.master.api.routes.jobs import find_job, planned_job, submit_spec, try_spec
from depalma.master.api.schemas import JobCreated
from depalma.master.api.slurm_copies import fitted_to_image, fitted_to_slurm
from depalma.master.api.submission import check_spec, prepare_command, prepare_payload
from depalma.master.api.submission_previews import first_line, submission_preview
from depalma.master.api.task_copies import chosen_arguments, first_argument, spec_of_task
from depalma.master.api.views.job_details import input_names
from depalma.master.blobs.attached import payloads_of_spec
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import checkpoint_owner
from depalma.model import JobSpec
from depalma.model.api.cluster_views import TrialView
from depalma.model.api.previews import Preview
from depalma.model.attempts.pilots import without_calls
from depalma.model.data.each_file import giver_of, lacks_tasks
from depalma.model.data.submit_directory import needs_other_directory
from depalma.model.jobs import OPTIONS, Dependency, checkpoint_dependency, merged_dependencies, script_of
from depalma.model.software.images import IMAGE_COMMAND
from depalma.model.submission.job_changes import changed_spec
from depalma.model.submission.job_names import default_name
from depalma.model.text.names import with_normalised_names
from depalma.upgrades.commands import with_columns_in

#: A JobSpec in which every field may be missing.
SpecChanges: Any = msgspec.defstruct(
    "SpecChanges",
    [(field.name, field.type | msgspec.UnsetType, msgspec.UNSET) for field in msgspec.structs.fields(JobSpec)],
    frozen=True,
    forbid_unknown_fields=True,
)


class SimilarJob(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    changes: SpecChanges = SpecChanges()
    command_line: str | None = None  #: the job's own, edited
    task: int | None = None  #: copy only this task, with the rest of its gang
    #: whether a task's values also replace braces within quotes in `command_line`; None = if they do in the job
    fills_quotes: bool | None = None
    script_text: str | None = None  #: the job's own, edited; its directives and its list of packages have to stay


class CopyPreview(Preview, frozen=True, kw_only=True):
    #: what to type after `submit --like JOB --` for the same command; empty if nothing gives that
    like_words: tuple[str, ...]
    script_text: str | None  #: that of the job, if it may be edited


class _Copy(msgspec.Struct):
    earlier: JobSpec
    earlier_code_index: int
    spec: JobSpec
    note: str
    warning: str
    wanted: SimilarJob


_NAMED_INPUTS = 5
_SIMILAR = BodyDecoder(SimilarJob)
_NOT_COPIED = {option.field: option.default for option in OPTIONS.values() if not option.copied}


async def submit(api: Api, request: web.Request) -> web.StreamResponse:
    """Submits a copy of a job, with `changes` of any of its fields.

    `env` is merged with the job's. `after`, `hold` and `start_at` are not copied.
    """
    copy = await _copy(api, request)
    await ask_first(api, request, partial(_preview, api, request, copy), "submit")
    return await submit_spec(api, request, copy.spec, copy.note, copy.warning, is_copy=True)


async def dry_run(api: Api, request: web.Request) -> web.StreamResponse:
    """Predicts where and when a job like another one would start, and what its first task would run."""
    copy = await _copy(api, request)
    return await try_spec(
        api, request, copy.spec, [copy.warning, _note_on_code(api, copy)], await _first_line(api, copy)
    )


async def _preview(api: Api, request: web.Request, copy: _Copy) -> CopyPreview:
    """Says what the copy will run."""
    spec, line = copy.spec, await _first_line(api, copy)
    script_text = await editable_text(api.services.blobs, copy.earlier) if spec.script else None
    if script_text is not None and len(spec.argv) == 1 and spec.arguments is None:
        line = ""  # It would only name the script.
    # An edited script is stored only by the submission, so nothing can be compared with it yet.
    is_comparable = spec.reuse and copy.wanted.script_text is None
    plan = await planned_job(api, request, replace(spec, reuse=is_comparable))
    preview = submission_preview(api, spec, plan, line, note=_note_on_code(api, copy), doubts=(copy.note, copy.warning))
    words = await api.in_thread(partial(like_words, copy.earlier, spec))
    return CopyPreview(**asdict(preview), like_words=words, script_text=script_text)


def _note_on_code(api: Api, copy: _Copy) -> str:
    """Returns a sentence if the copy does not get the entry of the code log that the job had."""
    before, index = copy.earlier_code_index, api.state.code_index_for(copy.spec)
    return f"The copy gets other code: entry {index} of the code log, and the job had {before}." * (index != before)


async def _first_line(api: Api, copy: _Copy) -> str:
    """Returns what the first task of a copy runs, with its values written out. Errors: Problem."""
    spec = await prepare_command(copy.spec)
    # Nobody has checked yet that the caller may read a blob which it names.
    return await first_line(api, spec) if copy.wanted.changes.arguments is msgspec.UNSET else ""


async def _copy(api: Api, request: web.Request) -> _Copy:
    """Builds the spec of a copy of the job in the path, or of one of its tasks, with the requested changes.

    The result also has a note and warnings about where the copy may behave otherwise than the user expects.
    """
    wanted: SimilarJob = await api.parsed(request, _SIMILAR)
    await api.state_at_rest()
    try:
        job = find_job(api, request.match_info["job"])
    except ForgottenJob as forgotten:
        raise ForgottenJob(forgotten.job, "the archive has neither its environment nor its files") from None
    if not may_copy(api.caller, job):
        raise refusal(f"job {job.id} is not yours, so you may not submit a copy of it")
    changes = {name: value for name, value in asdict(wanted.changes).items() if value is not msgspec.UNSET}
    has_new_command = not changes.keys().isdisjoint(("argv", "line"))
    if wanted.command_line is not None and (has_new_command or job.spec.kind != "command"):
        allowed = "only for a job of commands, and not beside changes.argv or changes.line"
        raise Problem("bad_field", f"command_line: allowed {allowed}")
    _check_can_be_copied(job, wanted.task, changes)
    earlier = job.spec if wanted.task is None else await spec_of_task(api.state, api.services.blobs, job, wanted.task)
    spec = _copy_of(earlier, {**NO_COMMAND, **changes} if has_new_command else changes)
    if "count" in changes and "arguments" not in changes and spec.arguments is not None:
        spec = replace(spec, arguments=await chosen_arguments(api.services.blobs, job, spec))
    if spec.kind == "command" and (has_new_command or wanted.command_line is not None):
        try:
            spec = await _with_new_command(api, job.spec, spec, wanted)
        except ValueError as error:
            raise Problem("bad_field", f"command_line: {error}") from None
        has_default_name = job.spec.kind == "command" and job.spec.name in (_name_for(job.spec), *job.spec.argv[:1])
        if has_default_name and "name" not in changes and _name_for(spec) != job.spec.name:
            spec = replace(spec, name=_name_for(spec))
    has_other_items = changes.keys() & {"arguments", "each_file", "hosts"} or not (spec.arguments or spec.each_file)
    if has_other_items and "by" not in changes:  # The earlier one need not tell these apart.
        spec = replace(spec, by="")
    elif changes.get("by") and spec.columns:
        spec = replace(spec, columns=replace(spec.columns, has_default_by=False))
    if "inputs" in changes and spec.script is True and not changes.get("script"):
        raise Problem("bad_field", f"the script of job {job.id} is among its inputs; to replace these, name it again")
    if wanted.script_text is not None:
        spec = await with_edited_script(api.services.blobs, job.spec, spec, wanted.script_text)
    spec = fitted_to_slurm(job, with_normalised_names(spec), changes)
    spec = fitted_to_image(earlier, spec, changes)
    if earlier.image is not None and spec.image is None and spec.argv == (IMAGE_COMMAND,):
        raise Problem("bad_field", f"job {job.id} ran the command of its image, so a copy without it needs a command")
    if (api.caller.login or not api.caller.claims_names) and "user" not in changes:
        spec = replace(spec, user=api.caller.submits_as(""))
    if wanted.task is not None or not job.reruns().in_this_job:
        await _require_data(api, job, earlier, spec)
    _check_partners(earlier, spec)
    if "arguments" not in changes and spec.arguments is not None and spec.arguments.inline:
        # Arguments that were selected above may be so large that they need a blob.
        spec = replace(spec, arguments=await prepare_payload(spec.arguments, "arguments", api.services.blobs))
    check_spec(spec)  # The notes rely on sound numbers.
    check_software(earlier, spec, changes)
    notes = await _note_on_inputs(api, earlier, spec), _note_on_checkpoint(job, wanted.task, earlier, spec)
    return _Copy(
        job.spec,
        job.code_index,
        spec,
        "; ".join(filter(None, notes)),
        warning_of_newer_inputs(api, spec),
        wanted,
    )


async def _with_new_command(api: Api, earlier: JobSpec, copy: JobSpec, wanted: SimilarJob) -> JobSpec:
    """Returns the copy with the command that was asked for. Errors: ValueError."""
    text = wanted.command_line
    if text is not None:
        copy = replace(copy, **await api.in_thread(partial(edited_fields, replace(earlier, image=copy.image), text)))
    copy = with_script_of(earlier, copy)
    check_image_command(earlier, copy)
    if wanted.changes.columns is not msgspec.UNSET:
        return copy
    if wanted.changes.arguments is not msgspec.UNSET:
        return replace(copy, columns=None)
    argument = await first_argument(api.services.blobs, copy)
    if argument is None or earlier.kind != "command":
        return copy
    earlier, is_task = with_columns_in(earlier, argument), wanted.task is not None
    fitting = partial(with_values_of, earlier, copy, text, is_task=is_task, fills_quotes=wanted.fills_quotes)
    copy = await api.in_thread(fitting)
    if copy.arguments is None and copy.count > 1 and not is_task:
        raise ValueError(f"it takes no values, so all {copy.count:,} tasks would run the same; {{}} stands for them")
    return copy


def _check_partners(earlier: JobSpec, copy: JobSpec) -> None:
    """Refuses other indices for a copy that inherits `--after-each` inputs: only arrays with the same gaps pair."""
    paired = [one for one in copy.after if one.each and one.files and not one.by_name and one in earlier.after]
    if paired and copy.indices != earlier.indices:
        job = paired[0].job
        advice = f"--like JOB.TASK keeps the partner, and --input job:{job} brings the files of all tasks"
        raise Problem("bad_field", f"with these indices, the tasks have no partners in job {job}; {advice}")


def _name_for(spec: JobSpec) -> str:
    """Returns the default name that a job gets from its command."""
    return default_name(spec.line.split() or spec.argv or [""])


async def _note_on_inputs(api: Api, earlier: JobSpec, copy: JobSpec) -> str:
    """Returns a sentence if the copy lacks inputs or data sets of the earlier job, since new ones have replaced all."""
    before = {f"job:{one.job}" for one in earlier.after if one.files} | {data.name for data in earlier.data}
    after = {f"job:{one.job}" for one in copy.after if one.files} | {data.name for data in copy.data}
    if copy.inputs != earlier.inputs:
        # Only the first files of an archive are listed, so a directory is named as a whole.
        before |= {name.partition("/")[0] for name in await input_names(api, earlier.inputs)}
        after |= {name.partition("/")[0] for name in await input_names(api, copy.inputs)}
    if lost := sorted(before - after):
        names = ", ".join(lost[:_NAMED_INPUTS]) + ", …" * (len(lost) > _NAMED_INPUTS)
        return f"the new inputs replace the earlier ones ({names}); give again those that the copy needs"
    return ""


def _note_on_checkpoint(job: Job, task: int | None, earlier: JobSpec, copy: JobSpec) -> str:
    """Returns a sentence if the copy does not go on from the checkpoint that the job or task has."""
    origin = checkpoint_dependency(copy)
    checkpoints = {index for index, kept in job.resumption.checkpoints.items() if kept.newest} if job.resumption else ()
    has_checkpoint = bool(checkpoints) if task is None else checkpoint_owner(job, task) in checkpoints
    if not (copy.checkpoint and has_checkpoint) or (origin and origin != checkpoint_dependency(earlier)):
        return ""
    start = f"from the checkpoint of job {origin.job} again" if origin else "afresh"
    is_one_checkpoint = task is not None and copy.count == (copy.hosts or 1)  # In a plain gang, each has its own.
    kind, source = ("task", f"{job.id}.{task}") if is_one_checkpoint else ("job", str(job.id))
    option = shlex.join(checkpoint_option(copy, source))
    return f"the copy starts {start}; to go on where {kind} {source} ended, add: {option}"


async def _require_data(api: Api, job: Job, earlier: JobSpec, copy: JobSpec) -> None:
    """Checks that the attachments which the copy inherits still exist, and makes them durable.

    Errors: Problem unknown_blob if the copy needs attachments that were deleted after the job had succeeded.
    """
    blobs = api.services.blobs
    try:
        for needed in set(payloads_of_spec(copy)).intersection(payloads_of_spec(earlier)):
            for digest in needed.digests(await blobs.attachments(needed.payload, needed.stated)):
                await blobs.ensure_majority(digest)
    except UnknownBlob:
        why = "the data that its calls were sent with was deleted after they had succeeded"
        raise Problem("unknown_blob", f"job {job.id} cannot be copied: {why}; run its program again") from None


def _check_can_be_copied(job: Job, task: int | None, changes: dict[str, Any]) -> None:
    """Refuses a job that cannot be copied, and changes that leave the copy's array or hosts ambiguous.

    Errors: Problem job_removed, bad_field.
    """
    if job.spec.pilots_of:
        raise Problem("bad_field", without_calls(job.id))
    if task is not None and changes.keys() & {"count", "first_index", "indices", "hosts"}:
        raise Problem("bad_field", f"the copy of a task takes no other array or hosts; for these, copy job {job.id}")
    if job.removed:
        raise Problem("job_removed", f"the files of job {job.id} were removed, so it cannot be copied")
    if task is None and not job.reruns().in_a_copy and "arguments" not in changes:
        raise Problem("bad_field", f"job {job.id} got its tasks after its submission, so it cannot be copied; retry it")
    if changed := changed_meaning(job.spec, changes):
        advice = "give that option again, or submit the job anew"
        raise Problem("bad_field", f"job {job.id} is from before 0.8, when {changed} had another meaning; {advice}")
    if job.spec.hosts and "count" in changes and "hosts" not in changes:
        raise Problem("bad_field", f"job {job.id} runs over several hosts; with another array, give the hosts too")
    # The array of a Slurm script over several nodes lists no indices.
    states_array = (
        changes.get("indices") or changes.get("first_index") or changes.get("count", 0) > changes.get("hosts", 0)
    )
    if changes.get("hosts") and not states_array and job.total > (job.spec.hosts or 1):
        raise Problem("bad_field", f"job {job.id} is an array; with another number of hosts, give the array too")


def _copy_of(earlier: JobSpec, changes: dict[str, Any]) -> JobSpec:
    """Returns the earlier spec with the changes applied.

    What tied the job to its submission is dropped: its parent, its private workers, and options such as its start time
    and dependencies. Dependencies that bring files or a checkpoint stay.
    """
    # Hosts prefer the directory of the submission to any other, so a copy that needs another one has to forget it.
    has_files = any(map(changes.get, ("inputs", "outputs", "data", "scratch_bytes")))
    moves = "cwd" in changes or (has_files and not earlier.cwd)
    spec = replace(earlier, **_NOT_COPIED)
    if moves:
        spec = replace(spec, submit_directory=None)
    if spec.private_workers or spec.client:  # The copy may belong to another program.
        spec = replace(spec, private_workers=os.urandom(8).hex())
    if "count" in changes:
        spec = replace(spec, first_index=0, indices=(), is_array=False)
    if "each_file" in changes:
        spec = replace(spec, count=1, first_index=0, indices=(), is_array=False, arguments=None, columns=None)
    changes = changes | {"after": _dependencies(earlier, changes)}
    if "image" in changes:
        changes = completed_image_changes(earlier, changes)
    spec = changed_spec(spec, changes | {"env": earlier.env | changes.get("env", {})})
    if earlier.script is True and earlier.submit_directory and not earlier.cwd and script_of(spec):
        spec = replace(spec, inputs=changes.get("inputs"))  # The earlier ones held only the script, as up to 0.7.
    # A client offers its directory with each script, since it does not see what the copy inherits.
    stays_in_scratch = earlier.script and earlier.submit_directory is None
    is_offered = changes.get("submit_directory") and not changes.get("cwd")
    if is_offered and (stays_in_scratch or needs_other_directory(spec)):
        return replace(spec, submit_directory=earlier.submit_directory if spec.cwd else None)
    return spec


def _dependencies(earlier: JobSpec, changes: dict[str, Any]) -> tuple[Dependency, ...]:
    """Returns the new dependencies, and those earlier ones that bring files or a checkpoint and are not replaced."""
    new: tuple[Dependency, ...] = changes.get("after", ())
    origin = checkpoint_dependency(earlier)
    if "checkpoint" in changes or any(one.checkpoint for one in new):
        origin = None
    inputs = [replace(one, checkpoint=False, checkpoint_task=None) for one in earlier.after if one.files]
    if any(one.files for one in new):
        inputs = []
    inputs = [replace(one, gives_tasks=False) for one in inputs]
    if lacks_tasks(earlier) and "each_file" not in changes and (giver := giver_of(earlier)):
        inputs.append(replace(giver, files=""))  # The copy has to find its tasks too.
    return merged_dependencies([*inputs, *new, *([replace(origin, files="")] if origin else [])])


ROUTES = (
    Route("POST", "/v1/jobs/{job}/like", Permission.SUBMIT, submit, Mode.WRITE, "Submit a job again, with changes",
          body=_SIMILAR, query=PREVIEW_QUERY, returns=JobCreated, status=201),
    Route("POST", "/v1/jobs/{job}/like/trial", Permission.SUBMIT, dry_run, Mode.READ,
          "Predict where and when such a job would start", body=_SIMILAR, returns=TrialView),
)  # fmt: skip
