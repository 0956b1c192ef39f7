"""Makes a command job of a script."""

from __future__ import annotations

import os
import re
import shlex
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from depalma.client.submission.job_inputs import split_inputs
from depalma.ctl.session import CliSession
from depalma.ctl.slurm.bundle import write_bundle
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.outside_image import outside_image, start_of
from depalma.ctl.slurm.prologue import exported, prologue, variables
from depalma.ctl.slurm.translation import at_line
from depalma.ctl.spec.earlier_job import earlier_job
from depalma.ctl.spec.job_options import build_spec, spare_input_jobs, stage_files
from depalma.ctl.spec.option_layers import combined, defaults_of, parse_options
from depalma.ctl.spec.project_options import (
    image_of,
    pinned_data,
    project_of,
)
from depalma.ctl.spec.script import Directive, Script, ScriptError
from depalma.ctl.spec.script_files import is_for_uv, is_python, write_files
from depalma.model.jobs import Project
from depalma.model.software.images import Image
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
    python_script = script if is_python(script) or is_for_uv(script) else None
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
    lines = []
    if script.slurm:
        spec["tags"] = [*spec.get("tags", ()), *script.slurm.remembered_tags()]
        if ctx.params.get("array"):  # Our own option has replaced the script's array.
            script.slurm.array = None
            spec["tags"] = [tag for tag in spec["tags"] if not tag.startswith(ARRAY_TAG)]
        spec = script.slurm.warning_fields(spec.get("timeout_s", 0)) | spec
        named, others = exported(script.slurm.values, os.environ, image)
        taken = others | named
        if odd := [name for name in taken if re.search("[\ud800-\udfff]", taken[name])]:
            # A spec holds only UTF-8. The values must not go into the start file, which every backup has.
            export = os.fsencode(shlex.join(["export", *(f"{name}={taken.pop(name)}" for name in odd)]))
            taken["_d_export"] = re.sub(rb"[\\\x80-\xff]", lambda byte: b"\\0%03o" % byte[0][0], export).decode()
            lines.append('eval "$(printf %b "${_d_export-}")"; unset _d_export')
        stated = variables(script.slurm, spec) | spec.get("env", {})
        spec["env"] = taken | stated
        spec["slurm_script"] = {"path": _path_of(script), "submit_dir": spec["env"]["SLURM_SUBMIT_DIR"]}
        spec["slurm_script"]["exported"] = sorted(taken.keys() - named.keys() - stated.keys())
        stdin = script.slurm.values.get("input", "")
        is_here = os.path.isfile(stdin) and (os.path.isabs(stdin) or "chdir" not in script.slurm.values)
        if not options["stdin"] and is_here and "after" not in spec:  # else the host opens it
            options["stdin"] = script.slurm.values.pop("input")
        if image is not None:
            spec["outside_image"] = outside_image(script.slurm.values, start_of(spec))
        lines += prologue(script.slurm, spec)
        spec |= script.slurm.gang_fields(spec)
    if earlier.inputs and not split_inputs(options["inputs"]).paths:
        lost = f"the job's input files, such as {earlier.inputs[0]}"
        raise ScriptError(f"a copy that names a script does not inherit {lost}; give --input again")
    if upload:
        with tempfile.TemporaryDirectory() as directory:
            around = project or earlier.project
            if image is not None:  # Its Python replaces the one after #!, as that of a project does.
                around = replace(around or Project(), interpreter=image.interpreter)
            write_files(
                Path(directory), script, lines, around, spec.get("cwd") or earlier.cwd, in_image=image is not None
            )
            if script.slurm:
                write_bundle(Path(directory) / "slurm")
            inputs = [*options["inputs"], f"{directory}=.depalma"]
            stage_files(session, options | {"inputs": inputs}, spec)
        if script.path is not None:
            from depalma.client.jobs.outdated_inputs import note_script

            note_script(spec["inputs"]["digest"], script.path)
    return spec


def _path_of(script: Script) -> str:
    """Returns the path of a script, relative if it lies below the working directory; empty if it is no file."""
    if script.path is None:
        return ""
    path = script.path.relative_to(Path.cwd()) if script.path.is_relative_to(Path.cwd()) else script.path
    return path.as_posix().encode(errors="replace").decode()  # A spec holds only UTF-8.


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
