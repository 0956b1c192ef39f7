"""From the options of `submit`, `map` and `run` to the job specification that goes to the cluster."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Mapping, Sequence
from typing import Any

import click
import msgspec

from depalma.client.project.request import paths_from_top
from depalma.client.routes import blobs
from depalma.client.submission import submit_directory
from depalma.client.submission.job_fields import OptionError, new_job_fields
from depalma.client.submission.job_inputs import is_job_or_task, split_inputs
from depalma.client.submission.submit_directory import host_cwd
from depalma.common.files import whole_files
from depalma.ctl.option_values import parse_env
from depalma.ctl.session import FORMATS, CliSession
from depalma.ctl.spec.flags import given_values
from depalma.model.jobs import OPTIONS, DataVersion, JobSpec, Project
from depalma.model.software.images import Image


def keywords_of(session: CliSession, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that were given, as a Python program would give them. Errors: click.UsageError."""
    given = given_values(options)
    given.pop("no_project", None)
    if given.pop("in_scratch", None) and given.get("cwd"):
        raise click.UsageError("give --cwd or --in-scratch, not both")
    for glob in given.get("outputs", ()):
        checked_output(glob)
    try:
        given["env"] = parse_env(given.get("env", ()))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="'--env'") from error
    # Only the cluster knows which job `last` is.
    for name in given.keys() & {"after", "after_each"}:
        from depalma.client.jobs.named_jobs import find_jobs

        named = [one for listed in given[name] for one in listed]
        found = [(session.run(find_jobs(text, tell=session.narrate)), when) for text, when in named]
        given[name] = [f"{job}:{when}" for jobs, when in found for job in jobs]
    given["inputs"], jobs = split_inputs(given.get("inputs"))
    for job, directory in jobs:
        if not is_job_or_task(job):
            raise click.BadParameter(
                f"job:{job} names no job (such as job:42, job:42.7, job:last)", param_hint="'--input'"
            )
        given["inputs"].append(f"job:{job}={directory}")
    # An unset variable of the shell, as in `--name "$NAME"`, asks for the default.
    return {name: value for name, value in given.items() if value or name not in ("name", "user", "cwd", "env")}


def spare_input_jobs(session: CliSession, options: Mapping[str, Any]) -> None:
    """Protects the old jobs whose files or checkpoint the options name from eviction by the uploads that follow."""
    naming_jobs = {name: options[name] for name in ("inputs", "checkpoint", "each_file") if options.get(name)}
    try:
        after = new_job_fields(naming_jobs).get("after")
    except ValueError:
        return  # `build_spec` reports it.
    if after:
        from depalma.client.jobs.named_jobs import spare_sources

        session.run(spare_sources(after))


def build_spec(
    session: CliSession,
    command: Mapping[str, Any],
    options: Mapping[str, Any],
    *,
    default_name: str,
    project: Project | None = None,
    image: Image | None = None,
    data: Sequence[DataVersion] | None = None,
) -> dict[str, Any]:
    """Returns the spec of a command job as JSON, with only the options that were given. Errors: click.UsageError.

    `command` has the fields of the command. `project`, `image` and `data` have been uploaded by the caller. Inputs and
    stdin are added later, by `stage_files`.
    """
    keywords = keywords_of(session, options)
    spec: dict[str, Any] = {"kind": "command", **command, "name": default_name[:200]}
    try:
        spec |= new_job_fields(keywords)
    except OptionError as error:
        raise click.BadParameter(error.problem, param_hint=OPTIONS[error.keyword].flags) from error
    if any(one.files or one.checkpoint or one.gives_tasks for one in spec.get("after", ())):
        from depalma.client.jobs.named_jobs import with_ids

        spec["after"] = session.run(with_ids(spec["after"]))
    job = msgspec.structs.replace(JobSpec(**spec), project=project)
    cwd, was_relative = job.cwd, bool(job.cwd) and options["cwd"][0] != "/"
    runs_here = submit_directory.runs_here(job, needs_scratch=bool(options.get("in_scratch") or options.get("inputs")))
    if here := submit_directory.current() if runs_here else submit_directory.of_cwd(cwd, was_relative=was_relative):
        spec["submit_directory"] = here
    if data is not None:
        spec["data"] = data
    if image is not None:
        spec["image"] = image
        if of_cwd := host_cwd(cwd, was_relative=was_relative):
            spec["host_cwd"] = of_cwd
    if project is not None:
        spec["project"] = project
        spec |= paths_from_top(project.directory, spec.get("outputs", ()), spec.get("checkpoint", ""))
    return dict(msgspec.to_builtins(spec))


def checked_output(text: str) -> str:
    """Returns the value of an --output that names files. Errors: click.BadParameter for a format or Slurm's log."""
    if text in FORMATS:
        raise click.BadParameter(
            f"here it names files; the format is -o {text} (for a file of that name: [{text[0]}]{text[1:]})",
            param_hint="'--output'",
        )
    if re.search(r"%[0-9]*[jAax](?![0-9a-fA-F])", text):
        problem = f"{text} is Slurm's way to name a log, but here it names files that the job writes; use --stdout"
        raise click.BadParameter(problem, param_hint="'--output'")
    return text


def stage_files(session: CliSession, options: dict[str, Any], spec: dict[str, Any]) -> None:
    """Uploads the local files that a job needs, and names them in its specification. Errors: click.BadParameter."""
    stdin = read_stdin(options.get("stdin"))  # before anything is sent
    paths = split_inputs(options["inputs"]).paths
    if paths:
        _stage_inputs(session, paths, spec)
    if stdin:
        spec["stdin"] = stored(session, stdin)


def read_stdin(name: str | None) -> bytes:
    """Returns the content of the file of `--stdin`, where `-` is our own stdin; no bytes without that option."""
    try:
        return b"" if name is None else whole_files.read_or_stdin(name, whole_files.STDIN_BYTES)
    except OSError as error:
        raise click.BadParameter(f"{name}: {error.strerror}", param_hint="'--stdin'") from error


def stored(session: CliSession, data: bytes) -> dict[str, Any]:
    """Returns bytes as the JSON of a `Payload`: inline if they are few, and otherwise uploaded as a blob."""
    import hashlib  # loads OpenSSL, which a plain command does not need

    from depalma.model import INLINE_LIMIT_BYTES

    if len(data) <= INLINE_LIMIT_BYTES:
        return {"inline": base64.b64encode(data).decode(), "size_bytes": len(data)}
    digest = hashlib.sha256(data).hexdigest()
    session.upload(lambda: session.run(blobs.put(digest, data)))
    return {"digest": digest, "size_bytes": len(data)}


def payload_of(session: CliSession, arguments: Sequence[str]) -> dict[str, Any]:
    """Returns the arguments of tasks, packed, as the JSON of a `Payload`. A large one is uploaded first."""
    from depalma import items

    return stored(session, items.pack([argument.encode("utf-8", "surrogateescape") for argument in arguments]))


def _stage_inputs(session: CliSession, paths: Sequence[str | os.PathLike[str]], spec: dict[str, Any]) -> None:
    """Packs the local paths of `--input` into an archive, uploads it, and names it in `spec`."""
    from depalma.client.transfers.task_archives import pack_inputs, upload_inputs
    from depalma.errors import ArchiveError, Rejected

    progress = False if session.quiet else None
    data = msgspec.convert(spec.get("data", ()), tuple[DataVersion, ...])
    try:
        packed = pack_inputs(paths, data, progress)
    except (ArchiveError, OSError, Rejected) as error:
        raise click.BadParameter(str(error), param_hint="'--input'") from error
    archive = session.upload(lambda: session.run(upload_inputs(packed, progress)))
    spec["inputs"] = {"digest": archive.digest, "size_bytes": archive.size_bytes}
