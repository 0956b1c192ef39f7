"""Prepares submitted jobs for the log: stores large values as blobs on a majority of masters, refuses invalid specs.

The state checks every spec again when it applies it; checking here keeps refused submissions out of the log.
"""

from __future__ import annotations

import asyncio
from operator import attrgetter

import msgspec

from depalma import items
from depalma.master.api.caller import CALLER
from depalma.master.api.plain_uploads import store_inline
from depalma.master.api.problems import Problem, bad_field
from depalma.master.blobs.service import BlobService, UnknownBlob, is_digest
from depalma.master.state.handlers.validation import spec_problem
from depalma.model import INLINE_LIMIT_BYTES, MAX_TASKS, JobSpec, Payload
from depalma.model.attempts.pilots import ONLY_CALLS_SKIP_THE_LOG
from depalma.model.data.attachments import NOTHING, Table, attached_to, digests_in, table_of
from depalma.model.data.digests import is_chunked
from depalma.model.data.job_paths import SlurmScript
from depalma.model.data.path_claims import claims_problem
from depalma.model.jobs import Script, script_of
from depalma.model.options import parts_of
from depalma.model.software.function_names import check_module_names
from depalma.model.submission.arrays import MAX_HOSTS
from depalma.model.submission.mail import checked_types, recipients_of
from depalma.model.submission.map_rows import MAX_HEADINGS_CHARACTERS
from depalma.model.submission.map_template import TemplateError
from depalma.model.submission.typed_commands import template_of
from depalma.upgrades.job_variables import retired_variable_problem, without_passed_on

MAX_COLUMNS = 999_999
_MOST_CHARACTERS = 131_072
_FIELDS = (
    "mail_type", "mail_user", "parent", "log_levels", "keep_state", "private_workers", "submit_directory", "host_cwd",
    "outside_image", "slurm_script", "client", "preload", "calls_per_worker", "unset_env", "script",
)  # fmt: skip
_values_of = attrgetter(*_FIELDS)


async def prepare_spec(spec: JobSpec, blobs: BlobService, *, is_draft: bool = False) -> JobSpec:
    """Validates a spec, and returns it as it goes into the log: large payloads as blobs, and all blobs durable.

    A form asks for a dry run whenever its user pauses. The script of such a draft is stored only if `reuse` has to
    compare it.

    Errors: Problem bad_field, unknown_blob; NoMajority.
    """
    if not spec.durable:
        raise Problem("bad_field", ONLY_CALLS_SKIP_THE_LOG)
    if spec.sources and spec.hosts:
        # The state refuses this too, but speaks of a gang, which the user has not asked for.
        raise Problem("bad_field", "a job with `hosts` cannot take futures as arguments: pass their result() instead")
    spec = await prepare_command(without_passed_on(spec))
    if _is_ready(spec) and spec_problem(spec) is None and not claims_problem(spec):
        _check_options(spec)
        return spec
    arguments = spec.arguments
    if arguments is not None:
        arguments = await prepare_items(arguments, spec.count, blobs)
        if arguments is not spec.arguments:
            spec = msgspec.structs.replace(spec, arguments=arguments)
    for field in ("function_pickle", "inputs", "stdin"):
        given: Payload | None = getattr(spec, field)
        if given is not None and (payload := await prepare_payload(given, field, blobs)) is not given:
            spec = msgspec.structs.replace(spec, **{field: payload})
    if script := script_of(spec):
        text = await prepare_payload(script.text, "script.text", blobs, stores=spec.reuse or not is_draft)
        spec = msgspec.structs.replace(spec, script=msgspec.structs.replace(script, text=text))
    if spec.function_pickle is None and spec.attachments is not None:  # A copy of a job may have lost its function.
        spec = msgspec.structs.replace(spec, attachments=None)
    if spec.function_pickle is not None:
        table = await blobs.attachments(spec.function_pickle, spec.attachments)
        await _require_attachments(table, "function_pickle", blobs)
        if spec.attachments is None:
            # The search for its attachments has just fetched it, so the masters have to keep it.
            if is_chunked(spec.function_pickle.digest):
                await blobs.ensure_majority(spec.function_pickle.digest)
            spec = msgspec.structs.replace(spec, attachments=attached_to(table, 0))
    for field in ("source", "environment", "wheels"):
        part: Payload | None = getattr(spec.project, field, None)
        if part is not None:
            await prepare_payload(part, f"project.{field}", blobs)
    check_spec(spec)
    for layer in spec.image.layers if spec.image is not None else ():
        if layer.blob:
            await require_blob(layer.blob, layer.size_bytes, "image", blobs)
    return spec


async def prepare_command(spec: JobSpec) -> JobSpec:
    """Checks the fields of a typed command, and returns the spec. Errors: Problem."""
    if not (spec.line or spec.shell or spec.script or spec.columns):
        return spec
    if spec.kind != "command":
        raise Problem("bad_field", "line, shell, script and columns: given for a function; allowed: for commands")
    if spec.line and spec.argv:
        raise Problem("bad_field", "argv and line given; allowed: one of the two")
    if columns := spec.columns:
        if not 1 <= columns.count <= (MAX_COLUMNS if columns.in_rows else 1):
            raise bad_field("columns.count", columns.count, f"1, or with in_rows up to {MAX_COLUMNS}")
        if sum(len(name) + 1 for name in columns.names) > MAX_HEADINGS_CHARACTERS:
            raise bad_field("columns.names", "more", f"at most {MAX_HEADINGS_CHARACTERS} characters together")
    if (spec.line or (spec.columns and spec.argv)) and (spec.arguments is not None or spec.open):
        try:
            await asyncio.to_thread(template_of, spec)  # A line may be long.
        except TemplateError as error:
            raise Problem("bad_field", f"{'line' if spec.line else 'argv'}: {error}") from None
    return spec


def check_spec(spec: JobSpec) -> None:
    """Refuses a spec that the state would refuse, has a bad option, or claims one path twice. Errors: Problem."""
    if wrong := spec_problem(spec):
        raise Problem(wrong.code, wrong.message)
    if problem := claims_problem(spec):
        raise Problem("bad_field", problem)
    _check_options(spec)


def _is_ready(spec: JobSpec) -> bool:
    """Returns whether a spec needs no preparation, as is true of most calls: it has only small inline payloads."""
    for payload in (spec.arguments, spec.function_pickle, spec.inputs, spec.stdin):
        if payload is None:
            continue
        data = payload.inline
        if payload.digest or not len(data) == payload.size_bytes <= INLINE_LIMIT_BYTES:
            return False
    if spec.attachments != (None if spec.function_pickle is None else NOTHING):
        return False
    if spec.arguments is not None and table_of(spec.arguments.inline) != ():
        return False
    return spec.project is None and spec.image is None and not spec.script


async def prepare_items(payload: Payload, count: int, blobs: BlobService) -> Payload:
    """Checks that a payload packs `count` intact arguments, and returns it as it goes into the log.

    Errors: Problem, NoMajority.
    """
    _check_payload(payload, "arguments")
    try:
        if payload.digest:
            await blobs.readers.check(CALLER.get(), payload.digest)
            found = await blobs.items_count(payload.digest)
        else:
            found = items.count(payload.inline)
        # The state does not see the contents of blobs: damaged items would be found only when their tasks start.
        if payload.digest and found == count <= MAX_TASKS:
            await blobs.check_items(payload.digest)
        elif len(payload.inline) > INLINE_LIMIT_BYTES:
            await asyncio.to_thread(items.check, payload.inline)
    except items.BadItems as error:
        raise Problem("bad_field", f"arguments: {error}; allowed: what depalma.items.pack makes") from None
    except UnknownBlob as error:
        raise Problem("unknown_blob", f"arguments: {error}") from None
    if found != count:
        raise bad_field("arguments", f"{found} packed items", f"as many as count says ({count})")
    await _require_attachments(await blobs.attachments(payload), "arguments", blobs)
    return await prepare_payload(payload, "arguments", blobs)


async def _require_attachments(table: Table, field: str, blobs: BlobService) -> None:
    """Checks that the blobs attached to a payload exist, are durable, and may be read by the caller."""
    for digest in digests_in(table):
        check_digest(digest, f"an attachment of {field}")
        await require_blob(digest, 0, f"an attachment of {field}", blobs)


async def prepare_payload(payload: Payload, field: str, blobs: BlobService, *, stores: bool = True) -> Payload:
    """Returns the payload with its size; a large inline one becomes a blob, a digest must name a durable blob.

    Without `stores`, it gets the digest of that blob, but the blob is not made.

    Errors: Problem bad_field, unknown_blob; NoMajority.
    """
    _check_payload(payload, field)
    if payload.digest:
        size = await require_blob(payload.digest, payload.size_bytes, field, blobs)
        return payload if payload.size_bytes == size else Payload(digest=payload.digest, size_bytes=size)
    size = len(payload.inline)
    if size > INLINE_LIMIT_BYTES or (size and field in ("inputs", "script.text")):  # Agents take these only as blobs.
        digest = store_inline(blobs, CALLER.get(), payload.inline) if stores else blobs.store.digest_of(payload.inline)
        return Payload(digest=await digest, size_bytes=size)
    return payload if payload.size_bytes == size else Payload(inline=payload.inline, size_bytes=size)


async def require_blob(digest: str, size_bytes: int, field: str, blobs: BlobService) -> int:
    """Returns the blob's size once it is durable, if the caller may read it; `size_bytes` must be 0 or that size.

    Errors: Problem bad_field, unknown_blob; NoMajority.
    """
    try:
        await blobs.readers.check(CALLER.get(), digest)
        size = await blobs.ensure_majority(digest)
    except UnknownBlob as error:
        raise Problem("unknown_blob", f"{field}: {error}") from None
    blobs.admission.note_named(digest)
    if size_bytes not in (0, size):
        raise bad_field(f"{field}.size_bytes", size_bytes, f"the blob's size ({size}), or leave it out")
    return size


def check_digest(digest: str, field: str) -> None:
    """Refuses a text that is not the digest of a blob. Errors: Problem bad_field."""
    if not is_digest(digest):
        raise bad_field(field, digest, "a digest of 64 lower-case hexadecimal digits")


def _check_payload(payload: Payload, field: str) -> None:
    """Refuses a payload that has both inline bytes and a digest, a malformed digest, or a wrong size."""
    if payload.digest:
        if payload.inline:
            raise Problem("bad_field", f"{field}: inline and digest given; allowed: one of the two")
        check_digest(payload.digest, f"{field}.digest")
    elif payload.size_bytes not in (0, len(payload.inline)):
        raise bad_field(f"{field}.size_bytes", payload.size_bytes, f"the length of inline ({len(payload.inline)})")


def _check_options(spec: JobSpec) -> None:
    """Refuses mail that cannot be sent, values that the log or a task cannot hold, and variables that are options now.

    The state takes these options as they are, since stored jobs may have any value there.

    Errors: Problem bad_field.
    """
    if spec.env and (problem := retired_variable_problem(spec.env)):
        raise Problem("bad_field", problem)
    if spec.unset_env and spec.kind != "function":
        raise Problem("bad_field", "unset_env: given for a command; allowed: for functions")
    values = _values_of(spec)
    if not any(values):
        return
    for field, value in zip(_FIELDS, values, strict=True):
        try:
            if value:
                _check(field, value)
        except ValueError as error:
            raise Problem("bad_field", f"{field}: {error}") from None


def _check(field: str, value: object) -> None:
    """Errors: ValueError."""
    parts = list(parts_of(value))
    texts = [part for part in parts if isinstance(part, str)]
    if len(joined := "".join(texts)) > _MOST_CHARACTERS or "\0" in joined:
        raise ValueError(f"allowed: at most {_MOST_CHARACTERS} characters together, no NUL")
    if any(isinstance(part, int) and not -(1 << 63) <= part < 1 << 64 for part in parts):
        raise ValueError("allowed: numbers of at most 64 bits")
    if field == "mail_type":
        checked_types(texts)
    elif field == "unset_env" and ("=" in joined or not all(texts)):
        raise ValueError("allowed: names that are not empty and have no '='")
    elif field == "preload":
        check_module_names(texts)
    elif field == "calls_per_worker" and isinstance(value, int) and value < 0:
        raise ValueError("allowed: 0 or more")
    elif field == "mail_user" and joined:
        recipients_of(",".join(texts))
    elif isinstance(value, Script):
        _check_script(value)
    elif isinstance(value, SlurmScript) and not (
        1 <= value.nodes <= MAX_HOSTS and min(value.tasks, value.cpus_per_task) > 0
    ):
        raise ValueError(f"allowed: 1 to {MAX_HOSTS} nodes, and at least 1 for tasks and cpus_per_task")


def _check_script(script: Script) -> None:
    """Refuses a script whose file would not lie in the scratch directory. Errors: ValueError."""
    parts = [script.name, *(script.place.split("/") if script.place else ())]
    if any(part in ("", ".", "..") or "/" in part or len(part.encode()) > 255 for part in parts):
        raise ValueError("allowed: the name of a file, and a place below the project with no '..', '.' or empty part")
    if script.path[:1] not in ("", "/"):
        raise ValueError("allowed: an absolute path, or none")
