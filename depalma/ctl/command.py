"""Click classes of `depalmactl`: commands found by name only when used, examples in every help, one way to fail."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import Any

import click

from depalma.client.ctrl_c import plain_ctrl_c
from depalma.ctl import failures, standard_streams
from depalma.ctl.session import FORMATS, CliSession

Sections = Mapping[str, Mapping[str, tuple[str, str]]]
#: Where a command finds its arguments as they were typed (click itself forgets whether there was a `--`).
ARGUMENTS = "depalma.arguments"
#: The settings of a command whose last arguments are another command.
PASS_THROUGH = {"ignore_unknown_options": False, "allow_interspersed_args": False}
#: These have Slurm's options and output, not ours, and are listed under `slurm`.
SLURM_COMMANDS = ("sbatch", "squeue", "scancel", "sinfo", "sacct", "srun", "scontrol", "sacctmgr", "sshare")


class CliCommand(click.Command):
    """A command whose help shows examples and which takes -o and -q after its name too."""

    def __init__(self, *args: Any, examples: Sequence[str] = (), **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = tuple(examples)
        taken = {option for parameter in self.params for option in parameter.opts}
        for option in _shared_options():
            # Where --output means files, -o alone is the format.
            option.opts = [name for name in option.opts if name not in taken]
            if option.opts:
                self.params.append(option)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Returns the parameters; the environment variable of each option is named after the option.

        Click would name it after the parameter of the Python function, which users do not see.
        """
        parameters = super().get_params(ctx)
        for option in parameters:
            if isinstance(option, click.Option) and option.allow_from_autoenv and option.expose_value:
                name = next((name for name in option.opts if name.startswith("--")), None)
                if name and ctx.auto_envvar_prefix:
                    option.envvar = f"{ctx.auto_envvar_prefix}_{name[2:].replace('-', '_').upper()}"
        return parameters

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[ARGUMENTS] = list(args)
        return super().parse_args(ctx, args)

    def format_help_text(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_help_text(ctx, formatter)
        write_examples(formatter, self.examples)


class SubGroup(click.Group):
    """A group of commands such as `code`; mistyped names get a suggestion."""

    command_class = CliCommand

    def __init__(self, *args: Any, examples: Sequence[str] = (), **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = tuple(examples)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args and not ctx.resilient_parsing:
            click.echo(ctx.get_help())
            ctx.exit()
        return super().parse_args(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            commands = {name: self.get_command(ctx, name) for name in self.list_commands(ctx)}
            formatter.write_dl([(name, _first_sentence(found)) for name, found in commands.items() if found])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            raise click.UsageError(_no_such_command(args[0], self.list_commands(ctx)), ctx) from error

    def format_help_text(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_help_text(ctx, formatter)
        write_examples(formatter, self.examples)


class LazyGroup(SubGroup):
    """Imports a command's module when the command is asked for."""

    def __init__(self, *args: Any, sections: Sections, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.sections = sections

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for section in self.sections.values() for name in section]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        for section in self.sections.values():
            if cmd_name in section:
                place, short_help = section[cmd_name]
                module, attribute = place.split(":")
                command = getattr(import_module(f"depalma.ctl.{module}"), attribute)
                assert isinstance(command, click.Command)
                command.short_help = short_help
                return command
        if cmd_name in SLURM_COMMANDS:
            from depalma.ctl.slurm.dispatch import SlurmCommand

            return SlurmCommand(cmd_name)
        return None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, section in self.sections.items():
            with formatter.section(title):
                formatter.write_dl([(name, short_help) for name, (_, short_help) in section.items()])


class Root(LazyGroup):
    """`depalmactl` itself: turns every way to fail into one clear line and an exit code."""

    def main(self, args: Sequence[str] | None = None, *main_args: Any, **extra: Any) -> Any:
        arguments = list(sys.argv[1:] if args is None else args)
        extra["standalone_mode"] = False
        # Made here and filled in by the global options, because it is still needed after click has given up.
        session = extra["obj"] = CliSession()
        standard_streams.open_streams()
        try:
            with plain_ctrl_c():
                code = super().main(arguments, *main_args, **extra)
        except BrokenPipeError:
            code = 0  # the reader of our output went away (`| head`)
        except (KeyboardInterrupt, click.Abort):
            code = 130
        except Exception as error:
            code = failures.report(error, as_json=_wants_json(arguments), passes_job_code=session.passes_job_code)
        standard_streams.give_up_what_cannot_be_written()
        sys.exit(code if isinstance(code, int) else 0)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        write_examples(
            formatter,
            (
                "depalmactl dev --detach",
                "depalmactl run -- echo hello",
                "depalmactl map --cwd . 'gzip -k {}' ::: *.log",
                "depalmactl jobs",
            ),
        )


def command(name: str, *, examples: Sequence[str], **settings: Any) -> Callable[[Callable[..., Any]], CliCommand]:
    """Returns the decorator that makes a `CliCommand`."""
    return click.command(name, cls=settings.pop("cls", CliCommand), examples=examples, **settings)


def write_examples(formatter: click.HelpFormatter, examples: Sequence[str]) -> None:
    """Writes the section `Examples`, one command a line, unwrapped so that each can be copied."""
    if examples:
        with formatter.section("Examples"):
            for example in examples:
                formatter.write(f"{' ' * formatter.current_indent}{example}\n")


def _first_sentence(command: click.Command) -> str:
    return " ".join((command.help or "").split("\n\n")[0].split())


def _shared_options() -> list[click.Option]:
    # The environment is read by the global options only: DEPALMA_OUTPUT, not DEPALMA_JOBS_OUTPUT.
    return [
        click.Option(
            ["-o", "--output", "output_format"],
            type=click.Choice(FORMATS),
            metavar="FORMAT",
            expose_value=False,
            allow_from_autoenv=False,
            callback=_set_output,
            help=f"How to print data: {', '.join(FORMATS)}.",
        ),
        click.Option(
            ["-q", "--quiet"],
            is_flag=True,
            expose_value=False,
            allow_from_autoenv=False,
            callback=_set_quiet,
            help="Print no messages on stderr.",
        ),
    ]


def _set_output(ctx: click.Context, _parameter: click.Parameter, value: str | None) -> None:
    session = ctx.find_object(CliSession)
    if value is not None and session is not None:
        session.output = value


def _set_quiet(ctx: click.Context, _parameter: click.Parameter, value: bool) -> None:
    session = ctx.find_object(CliSession)
    if value and session is not None:
        session.quiet = True


def _no_such_command(name: str, known: Sequence[str]) -> str:
    from difflib import get_close_matches

    near = get_close_matches(name, known, n=3, cutoff=0.5)
    hint = f"did you mean {' or '.join(near)}?" if near else f"there are: {', '.join(known)}"
    return f"no such command: {name} ({hint})"


def _wants_json(arguments: Sequence[str]) -> bool:
    """Returns whether errors are to be JSON; works before (and without) parsing, for errors of the parser itself."""
    wanted = os.environ.get("DEPALMA_OUTPUT", "")
    previous = ""
    for argument in arguments:
        if argument == "--":
            break
        if previous in ("-o", "--output"):
            wanted = argument
        elif argument.startswith("--output="):
            wanted = argument.removeprefix("--output=")
        elif argument.startswith("-o") and not argument.startswith("--") and len(argument) > 2:
            wanted = argument[2:]
        previous = argument
    return wanted in ("json", "jsonl")
