"""Makes a command job of a script."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from depalma.client.routes import blobs
from depalma.ctl.session import CliSession
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.submitter import slurm_fields
from depalma.ctl.slurm.translation import at_line
from depalma.ctl.spec.bash_functions import with_functions
from depalma.ctl.spec.earlier_job import earlier_job
from depalma.ctl.spec.job_options import build_spec, spare_input_jobs, stage_files
from depalma.ctl.spec.option_layers import combined, defaults_of, parse_options
from depalma.ctl.spec.project_options import (
    image_of,
    pinned_data,
    project_of,
)
from depalma.ctl.spec.script import Directive, Script
from depalma.model import jobs
from depalma.model.jobs import Project
from depalma.model.software.images import Image
from depalma.model.submission.scripts import ScriptError, interpreter_of, is_python, with_python
from depalma.model.submission.slurm_arrays import ARRAY_TAG


def script_spec(
    ctx: click.Context,
    script: Script,
    command: Mapping[str, Any],
    *,
    default_name: str,
    upload: bool,
    defaults: bool = False,
) -> dict[str, Any]:
    """Returns the job of a script with the options of `ctx`. Errors: ScriptError."""
    session: CliSession = ctx.obj
    lab = Lab(session)
    options = merged(ctx, script.directives(lab), defaults=defaults)
    if script.slurm and script.slurm.nodes > 1 and not _may_span(lab, options, script.slurm.nodes):
        options = merged(ctx, script.directives(lab, may_span=False), defaults=defaults)
    for name in ("array", "gang"):
        if options.get(name) and name not in ctx.params:
            raise ScriptError(f"it asks for --{name}, which {ctx.command.name} does not have; use submit")
    interpreter = interpreter_of(script.name, script.text)
    python_script = script if is_python(interpreter) else None
    spare_input_jobs(session, options)
    data = pinned_data(session, options, upload=upload)
    image = image_of(session, options, python_script, upload=upload, defaults=defaults)
    earlier = earlier_job(options)
    is_new_image = options.get("image") is not None or earlier.image is None
    if image is not None:
        image = replace(image, skips_entry_point=_skips_entry_point(script, options, image, is_new_image=is_new_image))
        if _loses_entry_point_unasked(script, options, image):
            raise ScriptError(
                "as with Pyxis, a Slurm script would run without the image's entry point; "
                "choose with #SBATCH --container-entrypoint or #SBATCH --no-container-entrypoint"
            )
    project = project_of(session, options, python_script, upload=upload, defaults=defaults)
    spec = build_spec(session, command, options, default_name=default_name, project=project, image=image, data=data)
    if project or earlier.project or image:
        with_python(interpreter, "python")  # The host would refuse it only later.
    if script.slurm:
        spec["tags"] = [*spec.get("tags", ()), *script.slurm.remembered_tags()]
        if ctx.params.get("array"):  # Our own option has replaced the script's array.
            spec["tags"] = [tag for tag in spec["tags"] if not tag.startswith(ARRAY_TAG)]
        spec = script.slurm.warning_fields(spec.get("timeout_s", 0)) | spec
        stdin = script.slurm.values.get("input", "")
        is_here = os.path.isfile(stdin) and (os.path.isabs(stdin) or "chdir" not in script.slurm.values)
        if not options["stdin"] and is_here and "after" not in spec:  # else the host opens it
            options["stdin"] = script.slurm.values.pop("input")
        spec |= slurm_fields(script.slurm, spec, script.path, image)
        spec |= script.slurm.gang_fields(spec)
    sent = described(script, project or earlier.project, spec.get("cwd") or earlier.cwd)
    if upload:
        stage_files(session, options, spec)
        sent = replace(sent, text=_uploaded(session, script))
    return with_functions(spec | {"script": msgspec.to_builtins(sent)}, os.environ)


def _uploaded(session: CliSession, script: Script) -> jobs.Payload:
    """Uploads the text of a script, and notes its file, so that `retry` can tell of later edits."""
    import hashlib  # It loads OpenSSL, which a plain command does not need.

    from depalma.client.jobs.outdated_inputs import note_script

    digest = hashlib.sha256(script.saved).hexdigest()
    session.upload(lambda: session.run(blobs.put(digest, script.saved)))
    if script.path is not None:
        note_script(digest, script.path)
    return jobs.Payload(digest=digest, size_bytes=len(script.saved))


def described(script: Script, project: Project | None, cwd: str) -> jobs.Script:
    """Returns the field of a script, without its text. `cwd` is that of the job."""
    if script.path is None:
        return jobs.Script(name=script.name)
    real, base = script.path.resolve(), Path(os.path.realpath(cwd))
    beside = Path(os.path.relpath(real.parent, base if real.is_relative_to(base) else Path.cwd())).as_posix()
    path = str(script.path.absolute()) if os.name == "posix" else ""
    place = _place_in(project, real) if project and project.source else ""
    if re.search("[\ud800-\udfff]", path + place + beside):  # A spec holds only UTF-8.
        raise ScriptError("its path is not UTF-8; rename it, or send it by stdin")
    return jobs.Script(name=script.name, path=path, place=place, beside=beside)


def _place_in(project: Project, script: Path) -> str:
    """Returns the path of a script from the top of a project; empty if it lies outside.

    Tasks start at the counterpart of the current directory, except outside of the project and for the copy of a job
    that was submitted elsewhere. A project records only the name of its top, which a package inside it often has too.
    """
    starts = [root / project.directory for root in script.parents if root.name == project.name]
    start = starts[-1] if starts and Path.cwd() not in starts else Path.cwd()
    place = posixpath.normpath(posixpath.join(project.directory, Path(os.path.relpath(script, start)).as_posix()))
    return "" if place.startswith("../") else place


def _skips_entry_point(script: Script, options: dict[str, Any], image: Image, *, is_new_image: bool) -> bool:
    """Returns whether a script runs without its image's entry point. What it states wins over what a copy inherits."""
    stated = script.slurm.values if script.slurm else {}
    if "container-entrypoint" in stated:
        return False
    if "no-container-entrypoint" in stated:
        return True
    if (skipped := earlier_job(options).skipped_entry_point) is not None:
        return skipped
    has_default_of_pyxis = is_new_image and script.slurm is not None
    return has_default_of_pyxis or image.skips_entry_point


def _loses_entry_point_unasked(script: Script, options: dict[str, Any], image: Image) -> bool:
    """Returns whether Pyxis's default drops an entry point, although the user has given no option of Pyxis."""
    if script.slurm is None or options.get("entrypoint") is not None:
        return False
    if script.slurm.values.keys() & {"container-image", "no-container-entrypoint"}:
        return False
    is_dropped = image.skips_entry_point and any(platform.entry_point for platform in image.platforms)
    return is_dropped and earlier_job(options).skipped_entry_point is None


def _may_span(lab: Lab, options: dict[str, Any], nodes: int) -> bool:
    """Returns whether Depalma's own options let a Slurm script have so many nodes."""
    array, group = options.get("array"), options.get("group")
    if any(map(options.get, ("on_host", "gang", "hosts"))) or (array and array.indices):
        return False
    return not group or sum(group in host["groups"] for host in lab.hosts) >= nodes


def merged(ctx: click.Context, directives: Sequence[Directive], *, defaults: bool = False) -> dict[str, Any]:
    """Returns the options of `ctx` together with those of the directives. Errors: ScriptError."""
    layers = [defaults_of(ctx)] if defaults else []
    errors = []
    for line, arguments in directives:
        try:
            layers.append(parse_options(ctx, arguments))
        except click.UsageError as error:
            message = error.format_message().rstrip(".")
            errors.append(at_line(line, message) if line else f"the cluster's setting `slurm`: {message}")
    if errors:
        raise ScriptError("\n  ".join(errors))
    return combined(ctx, *layers)
