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

from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.session import CliSession
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.prologue import ON_HOST, exported, prologue, variables
from depalma.ctl.slurm.translation import at_line
from depalma.ctl.spec.bash_functions import exported_functions
from depalma.ctl.spec.dependency_options import put_after
from depalma.ctl.spec.interpreters import BY_SUFFIX
from depalma.ctl.spec.job_options import build_spec, spec_options, stage_files
from depalma.ctl.spec.script import Directive, Script, ScriptError, listed
from depalma.model.shell_lines import shell_for

#: Options whose values add up instead of replacing each other.
_REPEATED = (
    "tags", "env", "inputs", "outputs", "labels", "prefer", "after", "after_each", "retry_exit_codes", "resources",
    "alternatives", "limits",
)  # fmt: skip
_LOOKS_BESIDE_ITSELF = re.compile(r"dirname.*\$\{?(0|BASH_SOURCE)|\$\{(0|BASH_SOURCE\S*)%|__file__")


@command("submit", context_settings=PASS_THROUGH, examples=())
@spec_options(files=True, hold=True, array=True)
@click.option("--wait", "--dry-run", "-f", "--file", "of_submit", is_flag=True)
@click.argument("words", nargs=-1)
def _directive(**_: Any) -> None:
    """Is never run: it parses the options of a directive."""


def script_spec(
    ctx: click.Context, script: Script, argv: Sequence[str], *, default_name: str, upload: bool
) -> dict[str, Any]:
    """Returns the job of a script with the options of `ctx`. Warns of what is not honoured. Errors: ScriptError."""
    session: CliSession = ctx.obj
    interpreter_of(script.text)
    options = merged(ctx, script.directives(Lab(session)))
    for name in ("array", "gang"):
        if options.get(name) and name not in ctx.params:
            raise ScriptError(f"it asks for --{name}, which {ctx.command.name} does not have; use submit")
    spec = build_spec(argv, options, default_name=default_name, script=True)
    put_after(session, spec, options)
    lines = []
    if script.slurm:
        spec["tags"] = [*spec.get("tags", ()), *script.slurm.remembered_tags()]
        spec = script.slurm.warning_fields(spec.get("timeout_s", 0)) | spec
        taken = exported(script.slurm.values, os.environ)
        if "PATH" in taken and "PATH" not in spec.get("env", {}):  # the host's own programs are still found
            lines.append(f"PATH={shlex.quote(taken.pop('PATH'))}:$PATH")
        for name in [name for name in taken if re.search("[\ud800-\udfff]", taken[name])]:  # a spec holds only UTF-8
            lines.append("export " + shlex.quote(f"{name}={taken.pop(name)}"))
        spec["env"] = taken | variables(script.slurm, spec) | spec.get("env", {})
        stdin = script.slurm.values.get("input", "")
        if not options["stdin"] and os.path.isfile(stdin) and "after" not in spec:  # else the host opens it
            options["stdin"] = script.slurm.values.pop("input")
        lines += prologue(script.slurm, spec)
    if script.notes:
        session.warn(f"{script.name}: not as in Slurm:\n  {listed(script.notes)}")
    if upload:
        with tempfile.TemporaryDirectory() as directory:
            write_files(Path(directory), script, lines)
            inputs = [*options["inputs"], f"{directory}=.depalma"]
            inputs += [f"{ON_HOST}=.depalma/slurm"] if script.slurm else []
            stage_files(session, options | {"inputs": inputs}, spec)
    return spec


def write_files(directory: Path, script: Script, before: Sequence[str] = ()) -> None:
    """Writes the script and what starts it. Errors: ScriptError."""
    name = re.sub(r"[\x00-\x1f\x7f\\]", "_", script.name)
    text = script.text
    if _is_python(script):  # whatever it was saved as, it is UTF-8 now
        text = re.sub(r"\A(.*\n[ \t]*#.*?coding[:=][ \t]*)[-\w.]+", r"\1utf-8", text)
    (directory / "script").mkdir()
    (directory / "script" / name).write_bytes(text.encode("utf-8", "surrogateescape"))
    (directory / "script" / name).chmod(0o755)
    (directory / "start").write_bytes(os.fsencode("\n".join([*before, *_start_lines(script, name), ""])))


def _start_lines(script: Script, name: str) -> Iterator[str]:
    yield f'_d_script="$DEPALMA_SCRATCH"/.depalma/script/{shlex.quote(name)}'
    # A copy is safe from edits while it runs, but has no neighbours.
    if script.path and not script.for_slurm and _LOOKS_BESIDE_ITSELF.search(script.text):
        path = script.path.absolute()
        relative = path.relative_to(Path.cwd()).as_posix() if path.is_relative_to(Path.cwd()) else name
        original = f'"$PWD"/{shlex.quote(relative)}'
        yield f'cmp -s "$_d_script" {original} 2>/dev/null && _d_script={original}'
    if _is_python(script):
        yield 'export PYTHONPATH="$PWD${PYTHONPATH:+:$PYTHONPATH}"'
    # By `env`, because sh drops variables with such names.
    functions = [f"{name}={body}" for name, body in exported_functions(script.text, os.environ).items()]
    interpreter = _named_interpreter(script)
    if not interpreter:
        needs_bash = functions or (script.for_slurm and script.path is None)
        interpreter = ["bash" if needs_bash else shell_for(script.text)]
    words = ["env", *functions, *interpreter] if functions else interpreter
    yield f'exec {shlex.join(words)} "$_d_script" "$@"'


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


def merged(ctx: click.Context, directives: Sequence[Directive]) -> dict[str, Any]:
    """Options of the directives, under those of the command line and the environment. Errors: ScriptError.

    Of the directives the later one wins. What adds up does so in this order, too: the last of several values counts.
    """
    script: dict[str, Any] = {}
    errors = []
    for line, arguments in directives:
        try:
            inner = _directive.make_context("submit", [*arguments, "--", "-"], parent=ctx.parent)
            params = inner.params
            if params.pop("words") != ("-",) or params["of_submit"]:
                raise click.UsageError("only options that describe the job")
        except click.UsageError as error:
            message = error.format_message().rstrip(".")
            errors.append(at_line(line, message) if line else f"the cluster's setting `slurm`: {message}")
            continue
        for name, value in params.items():
            if inner.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
                script[name] = _added(name, script[name], value) if name in script else value
    if errors:
        raise ScriptError("\n  ".join(errors))
    return ctx.params | {
        name: _added(name, value, ctx.params[name]) if _given(ctx, name) else value for name, value in script.items()
    }


def _added(name: str, first: Any, then: Any) -> Any:
    """Returns what two of the same option mean: the later one, or both of those that may be repeated."""
    if name not in _REPEATED:
        return then
    return {**first, **then} if isinstance(first, dict) else (*first, *then)


def _given(ctx: click.Context, name: str) -> bool:
    source = ctx.get_parameter_source(name)
    return source in (click.core.ParameterSource.COMMANDLINE, click.core.ParameterSource.ENVIRONMENT)
