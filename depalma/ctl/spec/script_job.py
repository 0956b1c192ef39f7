"""Makes a command job of a script, which masters and agents of every release can run.

The script is sent among the job's inputs, and lies in the scratch directory:

```
.depalma/start          what /bin/sh runs; it becomes the script's interpreter
.depalma/script/NAME
.depalma/slurm/         for a Slurm script: srun and its like
```
"""

from __future__ import annotations

import os
import re
import shlex
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from depalma.ctl.session import CliSession
from depalma.ctl.slurm.bundle import write_bundle
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import export_differences
from depalma.ctl.slurm.outside_image import mount_variables, start_of
from depalma.ctl.slurm.prologue import MPIRUN_FUNCTIONS, exported, prologue, variables
from depalma.ctl.slurm.translation import at_line
from depalma.ctl.spec.bash_functions import exported_functions
from depalma.ctl.spec.hub_data import pinned_data
from depalma.ctl.spec.interpreters import BY_SUFFIX
from depalma.ctl.spec.job_options import build_spec, spare_input_jobs, stage_files
from depalma.ctl.spec.option_layers import combined, defaults_of, parse_options
from depalma.ctl.spec.project_options import EARLIER_IMAGE, EARLIER_PROJECT, SKIPPED_ENTRY_POINT, image_of, project_of
from depalma.ctl.spec.script import Directive, Script, ScriptError, listed
from depalma.ctl.spec.sourced_files import warn_of_dropped_arguments
from depalma.model.images import Image
from depalma.model.jobs import Project
from depalma.model.shell_lines import shell_for
from depalma.model.slurm_arrays import ARRAY_TAG

_LOOKS_BESIDE_ITSELF = re.compile(r"dirname.*\$\{?(0|BASH_SOURCE)|\$\{(0|BASH_SOURCE\S*)%|__file__")
_RUNS_APART = "depalma: warning: the script is not that of the project's snapshot, so it finds no files beside itself"


def script_spec(
    ctx: click.Context, script: Script, argv: Sequence[str], *, default_name: str, upload: bool, defaults: bool = False
) -> dict[str, Any]:
    """Returns the job of a script with the options of `ctx`. Warns of what is not honoured. Errors: ScriptError."""
    session: CliSession = ctx.obj
    is_wrapped_line = script.for_slurm and script.path is None  # It gets bash wherever there is one.
    if not _named_interpreter(script) and not is_wrapped_line:
        warn_of_dropped_arguments(ctx, script.text)
    lab = Lab(session)
    options = merged(ctx, script.directives(lab), defaults=defaults)
    if script.slurm and script.slurm.nodes > 1 and not _may_span(lab, options, script.slurm.nodes):
        options = merged(ctx, script.directives(lab, may_span=False), defaults=defaults)
    for name in ("array", "gang"):
        if options.get(name) and name not in ctx.params:
            raise ScriptError(f"it asks for --{name}, which {ctx.command.name} does not have; use submit")
    python_script = script if _is_python(script) or _is_for_uv(script) else None
    spare_input_jobs(session, options)
    data = pinned_data(session, options, upload=upload)
    image = image_of(session, options, python_script, upload=upload, defaults=defaults)
    is_new_image = options.get("image") is not None or EARLIER_IMAGE not in options
    if image is not None:
        image = replace(image, skips_entry_point=_skips_entry_point(script, options, image, is_new_image=is_new_image))
    project = project_of(session, options, python_script, upload=upload, defaults=defaults)
    spec = build_spec(
        session, argv, options, default_name=default_name, script=True, project=project, image=image, data=data
    )
    lines = []
    if script.slurm:
        spec["tags"] = [*spec.get("tags", ()), *script.slurm.remembered_tags()]
        if ctx.params.get("array"):  # Our own option has replaced the script's array.
            script.slurm.array = None
            spec["tags"] = [tag for tag in spec["tags"] if not tag.startswith(ARRAY_TAG)]
        spec = script.slurm.warning_fields(spec.get("timeout_s", 0)) | spec
        taken = exported(script.slurm.values, os.environ, image)
        for difference in export_differences(script.slurm.values.get("export", ""), os.environ, of_step=False):
            session.warn(difference)
        if not is_new_image and "ALL" in script.slurm.values.get("export", "").upper().split(","):
            session.warn("despite --export=ALL, a copy in an image keeps the variables of its job; use --env for more")
        if "PATH" in taken and "PATH" not in spec.get("env", {}):  # the host's own programs are still found
            lines.append(f"PATH={shlex.quote(taken.pop('PATH'))}:$PATH")
        for name in [name for name in taken if re.search("[\ud800-\udfff]", taken[name])]:  # a spec holds only UTF-8
            lines.append("export " + shlex.quote(f"{name}={taken.pop(name)}"))
        spec["env"] = taken | variables(script.slurm, spec) | spec.get("env", {})
        stdin = script.slurm.values.get("input", "")
        is_here = os.path.isfile(stdin) and (os.path.isabs(stdin) or "chdir" not in script.slurm.values)
        if not options["stdin"] and is_here and "after" not in spec:  # else the host opens it
            options["stdin"] = script.slurm.values.pop("input")
        if image is not None:
            spec["env"] |= mount_variables(script.slurm.values, start_of(spec))
        lines += prologue(script.slurm, spec)
        spec |= script.slurm.gang_fields(spec)
    if script.notes:
        session.warn(f"{script.name}: not as in Slurm:\n  {listed(script.notes)}")
    if upload:
        with tempfile.TemporaryDirectory() as directory:
            around = project or options.get(EARLIER_PROJECT)
            if image is not None:  # Its Python replaces the one after #!, as that of a project does.
                around = replace(around or Project(), interpreter=image.interpreter)
            write_files(Path(directory), script, lines, around)
            if script.slurm:
                write_bundle(Path(directory) / "slurm")
            inputs = [*options["inputs"], f"{directory}=.depalma"]
            stage_files(session, options | {"inputs": inputs}, spec)
    return spec


def _skips_entry_point(script: Script, options: dict[str, Any], image: Image, *, is_new_image: bool) -> bool:
    """Returns whether a script runs without its image's entry point. What it states wins over what a copy inherits."""
    stated = script.slurm.values if script.slurm else {}
    if "container-entrypoint" in stated:
        return False
    if "no-container-entrypoint" in stated:
        return True
    if SKIPPED_ENTRY_POINT in options:
        return bool(options[SKIPPED_ENTRY_POINT])
    has_default_of_pyxis = is_new_image and script.slurm is not None
    return has_default_of_pyxis or image.skips_entry_point


def _may_span(lab: Lab, options: dict[str, Any], nodes: int) -> bool:
    """Returns whether Depalma's own options let a Slurm script have so many nodes."""
    array, group = options.get("array"), options.get("group")
    if any(map(options.get, ("on_host", "gang", "hosts"))) or (array and array.indices):
        return False
    return not group or sum(group in host["groups"] for host in lab.hosts) >= nodes


def write_files(directory: Path, script: Script, before: Sequence[str] = (), project: Project | None = None) -> None:
    """Writes the script, and the file `start`, which runs the shell lines `before` and then the script.

    Errors: ScriptError.
    """
    name = re.sub(r"[\x00-\x1f\x7f\\]", "_", script.name)
    text = script.text
    if _is_python(script):  # whatever it was saved as, it is UTF-8 now
        text = re.sub(r"\A(.*\n[ \t]*#.*?coding[:=][ \t]*)[-\w.]+", r"\1utf-8", text)
    (directory / "script").mkdir()
    (directory / "script" / name).write_bytes(text.encode("utf-8", "surrogateescape"))
    (directory / "script" / name).chmod(0o755)
    (directory / "start").write_bytes(os.fsencode("\n".join([*before, *_start_lines(script, name, project), ""])))


def _start_lines(script: Script, name: str, project: Project | None) -> Iterator[str]:
    """Yields the shell lines that choose between a script's sent copy and its original, and then run it."""
    yield f'_d_script="$DEPALMA_SCRATCH"/.depalma/script/{shlex.quote(name)}'
    # The sent copy is safe from edits while it runs, but lacks the files beside the original. So a script that may
    # need those files runs as the original, provided that the two are equal.
    if script.path and project and project.source:
        # Nobody edits the original in a project snapshot. A script outside of the project is not found there.
        original = f'"$PWD"/{shlex.quote(os.path.relpath(script.path))}'
        yield f'cmp -s "$_d_script" {original} 2>/dev/null && _d_script={original}'
        if _LOOKS_BESIDE_ITSELF.search(script.text) and not script.for_slurm:
            yield f'[ "$_d_script" = {original} ] || echo {shlex.quote(_RUNS_APART)} >&2'
        if _is_python(script):  # It differs from the copy if it was saved on Windows.
            yield f'export PYTHONPATH="$(dirname {original})${{PYTHONPATH:+:$PYTHONPATH}}"'
    elif script.path and not script.for_slurm and _LOOKS_BESIDE_ITSELF.search(script.text):
        path = script.path.absolute()
        relative = path.relative_to(Path.cwd()).as_posix() if path.is_relative_to(Path.cwd()) else name
        original = f'"$PWD"/{shlex.quote(relative)}'
        yield f'cmp -s "$_d_script" {original} 2>/dev/null && _d_script={original}'
    if _is_python(script):
        yield 'export PYTHONPATH="$PWD${PYTHONPATH:+:$PYTHONPATH}"'
    # Exported functions are passed by `env`, because sh drops variables with names such as `BASH_FUNC_f%%`.
    functions = [f"{name}={body}" for name, body in exported_functions(script.text, os.environ).items()]
    interpreter, prefers_bash = _named_interpreter(script), False
    if project and (_is_python(script) or _is_for_uv(script)):  # The project's Python replaces the one after #!.
        flags = [word for word in interpreter if re.fullmatch("-[BOu]+", word)]
        interpreter = [project.interpreter or "python3", *flags]
    elif not interpreter:
        interpreter = ["bash" if functions else shell_for(script.text)]
        prefers_bash = script.for_slurm and script.path is None and interpreter != ["bash"]
    if script.slurm and script.slurm.nodes > 1:
        functions = [*MPIRUN_FUNCTIONS, *functions]
    start = ["exec", "env", *functions] if functions else ["exec"]
    if prefers_bash:  # An image may have only sh.
        yield f'command -v bash >/dev/null && {shlex.join(start)} bash "$_d_script" "$@"'
    yield f'{shlex.join([*start, *interpreter])} "$_d_script" "$@"'


def interpreter_of(text: str) -> list[str]:
    """Returns the words after `#!`; none without such a line. Errors: ScriptError."""
    first = text.lstrip().partition("\n")[0]
    try:
        words = shlex.split(first[2:]) if first.startswith("#!") else []
    except ValueError as error:
        raise ScriptError(f"line 1: {error}") from error
    if first.startswith("#!") and not words:
        raise ScriptError("line 1: no interpreter after #!")
    return words


def _named_interpreter(script: Script) -> list[str]:
    """Returns the interpreter that the script's first line or its suffix names, if any."""
    by_suffix = BY_SUFFIX.get(os.path.splitext(script.name)[1].lower(), "")
    return interpreter_of(script.text) or by_suffix.split()


def _is_python(script: Script) -> bool:
    return any(re.search(r"(^|/)(python|pypy)[0-9.]*$", word) for word in _named_interpreter(script))


def _is_for_uv(script: Script) -> bool:
    """Returns whether a script begins like `#!/usr/bin/env -S uv run --script`."""
    return bool(re.search(r"\b(uv|pipx) (-\S+ )*run\b(?!.* (ba)?sh$)", " ".join(interpreter_of(script.text))))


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
