"""Tells a script, a program and a shell line apart, for `submit`, `run`, `map` and `cron add` alike."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from depalma.ctl.command import ARGUMENTS
from depalma.ctl.session import CliSession
from depalma.ctl.spec.job_options import build_spec, spare_input_jobs, stage_files
from depalma.ctl.spec.option_layers import combined, defaults_of
from depalma.ctl.spec.project_options import image_of, pinned_data, project_of
from depalma.model.submission.job_names import default_name
from depalma.model.submission.scripts import BY_SUFFIX, ScriptError
from depalma.model.submission.shell_lines import SHELL_CHARACTERS, is_argument, is_several_arguments
from depalma.model.text import saved_text

if TYPE_CHECKING:
    from depalma.ctl.spec.script import Script

#: So much of a file is read to tell what it is.
_HEAD_BYTES = 16 * 1024


class Command(NamedTuple):
    """What a user wants to run: a program, unless it is a script or a shell line."""

    words: Sequence[str]
    script: Script | None = None
    is_shell_line: bool = False

    @property
    def name(self) -> str:
        """The default name of the command's job."""
        if self.script:
            return self.script.name
        return default_name(self.words[0].split() if self.is_shell_line else self.words)

    def fields(self) -> dict[str, Any]:
        """Returns the fields of a job that has this command."""
        if self.script:
            return self.script.fields(self.words[1:])
        return {"line": self.words[0]} if self.is_shell_line else {"argv": list(self.words)}


def follows_dashes(ctx: click.Context) -> bool:
    """Returns whether the command was typed after `--`."""
    before_command = ctx.meta[ARGUMENTS][: -len(ctx.params["words"])]
    return "--" in before_command


def read_command(ctx: click.Context, words: Sequence[str], *, sends_every_script: bool = False) -> Command:
    """Decides whether the words are a script, a shell line or a program. Errors: click.UsageError, OSError.

    A script that also works as a program (`./step`) is started as one, unless the caller `sends_every_script`.
    """
    first = words[0]
    if len(words) == 1 and is_several_arguments(first):
        raise click.UsageError(
            f"'{first}' names no program. Give each argument as a word of its own, without blanks around it."
        )
    if len(words) == 1 and _is_shell_line(first):
        return Command(words, is_shell_line=True)
    if follows_dashes(ctx):
        return Command(words)
    if os.path.isfile(first) and not first.startswith(("/dev/stdin", "/dev/fd/")):
        if not os.access(first, os.R_OK):  # it may still be executable
            return Command(words)
        with open(first, "rb") as file:
            head = file.read(_HEAD_BYTES)
        if head.startswith((b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")):  # programs of Linux and macOS
            return Command([f"./{first}", *words[1:]] if _is_only_here(first) else words)
        is_script = sends_every_script or _must_be_sent(first, head, ctx.params)
    else:  # stdin, a pipe, or a program of the hosts
        is_script = first == "-" or (os.path.exists(first) and not os.path.isdir(first))
    return Command(words, _read_script(ctx, first) if is_script else None)


def job_spec(
    ctx: click.Context,
    command: Command,
    *,
    fields: Mapping[str, Any] | None = None,
    name: str = "",
    upload: bool = True,
    defaults: bool = True,
) -> dict[str, Any]:
    """Returns the job of a command with the options of `ctx`, and uploads its files. Errors: click.UsageError.

    `fields` and `name` replace those of the command. `defaults`: whether `[tool.depalma]` applies.
    """
    session: CliSession = ctx.obj
    fields, name = fields or command.fields(), name or command.name
    if command.script:
        from depalma.ctl.spec.script_job import script_spec

        try:
            spec = script_spec(ctx, command.script, fields, default_name=name, upload=upload, defaults=defaults)
        except (ScriptError, saved_text.BadText) as error:
            raise click.UsageError(f"{command.words[0]}: {error}", ctx) from error
    else:
        options = combined(ctx, defaults_of(ctx) if defaults else {})
        spare_input_jobs(session, options)
        data = pinned_data(session, options, upload=upload)
        image = image_of(session, options, None, upload=upload, defaults=defaults)
        project = project_of(session, options, None, upload=upload, defaults=defaults)
        spec = build_spec(session, fields, options, default_name=name, project=project, image=image, data=data)
        if upload:
            stage_files(session, options, spec)
    return spec


def _is_shell_line(word: str) -> bool:
    """Returns whether a command of one word is a line for a shell, and not the path of a program."""
    return bool(word.strip() and SHELL_CHARACTERS.search(word)) and not (os.path.exists(word) or is_argument(word))


def _must_be_sent(path: str, head: bytes, options: dict[str, Any]) -> bool:
    """Returns whether a text file is a script that would not do what it says if hosts started it as a program."""
    if not os.path.dirname(path):
        return _is_only_here(path)
    if options["cwd"] and not os.path.isabs(path) and os.path.abspath(options["cwd"]) != os.getcwd():
        return False  # the path names a file of that directory
    if not os.access(path, os.X_OK) or not re.match(rb"#![^\r\n]+\n", head):
        return True
    if b"\n#DEPALMA" in head or b"\n#SBATCH" in head or b"\n# /// script" in head:
        return True
    runs_in_scratch = any(options[name] for name in ("in_scratch", "outputs", "scratch", "checkpoint"))
    may_be_found = options["inputs"] or options["data"] or options["cwd"] or os.path.isabs(path)
    return runs_in_scratch and not may_be_found


def _is_only_here(name: str) -> bool:
    """Returns whether a bare name is of a script or program in this directory, which a search of PATH would miss."""
    if "/" in name or not os.path.isfile(name) or shutil.which(name):
        return False
    if os.access(name, os.X_OK) or os.path.splitext(name)[1].lower() in (".sh", *BY_SUFFIX):
        return True
    with open(name, "rb") as file:  # it may as well be data, as after `run nvidia-smi > nvidia-smi`
        return file.read(8).startswith((b"#!", b"#SBATCH", b"#DEPALMA"))


def _read_script(ctx: click.Context, name: str) -> Script:
    """Reads a job script from a file or stdin (`-`), with its directives. Errors: click.UsageError, OSError."""
    from depalma.ctl.spec.script import Script  # with Slurm's options, which most commands never need

    try:
        if name == ctx.params["stdin"] == "-":
            raise ScriptError("stdin is the script; give --stdin a file")
        return Script.read(name)
    except saved_text.BadText as error:
        raise click.UsageError(f"{error} (programs go after --)", ctx) from error
    except ScriptError as error:
        raise click.UsageError(f"{name}: {error}", ctx) from error
