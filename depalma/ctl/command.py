"""The click classes of `depalmactl`: lazily imported subcommands, examples in every help, and uniform errors."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from typing import Any, NamedTuple

import click

from depalma.client.process.ctrl_c import plain_ctrl_c
from depalma.ctl import failures, habits, standard_streams
from depalma.ctl.global_options import GlobalOption, inherited_options
from depalma.ctl.render.help_screens import (
    OptionGroups,
    grouped_options,
    one_screen,
    option_rows,
    screen_formatter,
    write_examples,
    write_options,
)
from depalma.ctl.session import CliSession

#: The key in `ctx.meta` for a subcommand's arguments as they were typed. Click itself forgets whether there was a `--`.
ARGUMENTS = "depalma.arguments"
#: The click settings of a subcommand whose last arguments are a command, with options of its own.
PASS_THROUGH = {"ignore_unknown_options": False, "allow_interspersed_args": False}
#: These have Slurm's options and output, not ours, and are listed under `slurm`.
SLURM_COMMANDS = ("sbatch", "squeue", "scancel", "sinfo", "sacct", "srun", "scontrol", "sacctmgr", "sshare")


class Entry(NamedTuple):
    """A subcommand that is not imported yet, and its line in the help."""

    place: str  #: `module:attribute`, below `depalma.ctl`
    text: str


def _print_short_help(ctx: click.Context, _option: click.Parameter, is_given: bool) -> None:
    """The callback of `-h`: prints one screen of help and exits, unless the shell only completes a word."""
    if is_given and not ctx.resilient_parsing:
        assert isinstance(ctx.command, CliCommand | SubGroup)
        click.echo(ctx.command.help_on_one_screen(ctx))
        ctx.exit()


_SHORT_HELP = click.Option(
    ["-h"],
    is_flag=True,
    is_eager=True,
    expose_value=False,
    allow_from_autoenv=False,
    callback=_print_short_help,
    help="Show one screen of help and exit.",
)


class CliCommand(click.Command):
    """A subcommand that also takes the global options, and whose help has groups of options and examples.

    One with more options than fit a screen names its `main_options` for `-h`: each flag with one short line.
    """

    def __init__(
        self,
        *args: Any,
        examples: Sequence[str] = (),
        option_groups: OptionGroups | None = None,
        main_options: Mapping[str, str] | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.examples = tuple(examples)
        self.option_groups = option_groups or {}
        self.main_options = main_options or {}
        self.params += inherited_options(self.params)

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
        return [*parameters, _SHORT_HELP]

    def help_on_one_screen(self, ctx: click.Context) -> str:
        """Returns what `-h` prints."""
        return one_screen(ctx, "Main options", option_rows(ctx, self.main_options), self.examples)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Records the raw arguments, and adds advice to the error if an unknown option is that of another tool."""
        ctx.meta[ARGUMENTS] = list(args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            flags = {flag for parameter in self.params for flag in parameter.opts}
            advice = habits.advice_for_option(error.option_name, ctx.command_path.partition(" ")[2], flags)
            if advice is None:
                raise
            raise click.UsageError(f"no such option: {error.option_name} ({advice})", ctx) from error

    def invoke(self, ctx: click.Context) -> Any:
        """Replaces the names of jobs in the parameters by their ids, and runs the subcommand."""
        ctx.ensure_object(CliSession).has_started = True
        for parameter in self.params:
            # The types of ids.py resolve names only here, because during parsing the global options may not have chosen
            # the cluster yet.
            if hasattr(parameter.type, "with_ids") and ctx.params.get(name := str(parameter.name)):
                with_ids, given = partial(parameter.type.with_ids, ctx.obj), ctx.params[name]
                is_several = parameter.nargs < 0 or parameter.multiple
                ctx.params[name] = tuple(map(with_ids, given)) if is_several else with_ids(given)
        return super().invoke(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, options in grouped_options(self).items():
            write_options(ctx, formatter, title, options)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        # The examples come last, because the end of a long help is what stays on the screen.
        write_examples(formatter, self.examples)
        formatter.write("\nFor -o json, -q, --context and other global options, see: depalmactl help\n")
        if self.main_options:
            formatter.write(f"For the main options on one screen, see: {ctx.command_path} -h\n")
        super().format_epilog(ctx, formatter)


class SubGroup(click.Group):
    """A group of subcommands, such as `code`. It knows `help` and other tools' words, and suggests names for typos."""

    command_class = CliCommand

    def __init__(self, *args: Any, examples: Sequence[str] = (), **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = tuple(examples)
        self.params += inherited_options(self.params)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments. A group that is called without any prints its help and exits with 0."""
        if not args and not ctx.resilient_parsing:
            click.echo(ctx.get_help())
            ctx.exit()
        return super().parse_args(ctx, args)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*super().get_params(ctx), _SHORT_HELP]

    def help_on_one_screen(self, ctx: click.Context) -> str:
        """Returns what `-h` prints."""
        return one_screen(ctx, "Commands", list(self.summaries().items()), self.examples)

    def summaries(self) -> dict[str, str]:
        """Returns the subcommands that the help lists, each with its one-line description."""
        return {name: _first_paragraph(found) for name, found in self.commands.items()}

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl(list(self.summaries().items()))
        write_examples(formatter, self.examples)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Finds the subcommand. It also accepts `help NAME`, and the words of other tools that habits.py lists."""
        if args[0] == "help" and not ctx.resilient_parsing:
            args = [word for word in args if word not in ("help", "-h", "--help", "-a", "--all")]
            if not args:
                # This is the full help, however few lines the terminal has.
                click.echo(click.Group.get_help(self, ctx))
                ctx.exit()
            args.append("--help")
        if self.get_command(ctx, args[0]) is None and not ctx.resilient_parsing:
            args = self._follow_habit(ctx, args)
        return super().resolve_command(ctx, args)

    def _follow_habit(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Translates the subcommand of another tool, such as `get pods`, into ours, and returns the new arguments.

        Errors: click.UsageError with advice, if there is no clear translation.
        """
        known, is_root = list(self.summaries()), ctx.parent is None
        ours = habits.command_for(args, is_root=is_root, known=known)
        if ours is None:
            advice = habits.advice_for_command(args[0]) if is_root else None
            raise click.UsageError(f"no such command: {args[0]} ({advice or _nearest(args[0], known)})", ctx)
        if sys.stderr.isatty():
            ctx.obj.narrate(f"note: here this is `{ctx.command_path} {' '.join(ours)}`")
        return ours


class Root(SubGroup):
    """`depalmactl` itself.

    It imports a subcommand on first use, and turns each failure into a line and an exit code.
    """

    def __init__(self, *args: Any, sections: Mapping[str, Mapping[str, Entry]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._sections = sections
        self._listed = {name: entry for section in sections.values() for name, entry in section.items()}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._listed)

    def summaries(self) -> dict[str, str]:
        return {name: entry.text for name, entry in self._listed.items()}

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Imports and returns the subcommand of this name."""
        if cmd_name in SLURM_COMMANDS:
            from depalma.ctl.slurm.dispatch import SlurmCommand

            return SlurmCommand(cmd_name)
        entry = self._listed.get(cmd_name)
        if entry is None:
            return None
        module, attribute = entry.place.split(":")
        found: click.Command = getattr(import_module(f"depalma.ctl.{module}"), attribute)
        found.short_help = entry.text
        return found

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title in self._sections:
            self._write_section(formatter, title)
        write_options(ctx, formatter, "Global options (before or after the command)", self.get_params(ctx))
        write_examples(formatter, self.examples)

    def get_help(self, ctx: click.Context) -> str:
        """Returns the help, shortened if its beginning would scroll out of the terminal."""
        whole = super().get_help(ctx)
        if not sys.stdout.isatty() or len(whole.splitlines()) < shutil.get_terminal_size().lines:
            return whole
        return self.help_on_one_screen(ctx)

    def help_on_one_screen(self, ctx: click.Context) -> str:
        """Returns the short help: the first section in full, and only the subcommands' names of the others."""
        formatter = screen_formatter()
        self.format_usage(ctx, formatter)
        first, *others = self._sections
        self._write_section(formatter, first)
        formatter.write_paragraph()
        title_columns = max(len(f"{title}:") for title in others)
        for title in others:
            formatter.write(f"{title + ':':<{title_columns}} {' '.join(self._sections[title])}\n")
        formatter.write("\n`depalmactl help` describes them all, and `depalmactl COMMAND -h` one.")
        return formatter.getvalue()

    def _write_section(self, formatter: click.HelpFormatter, title: str) -> None:
        with formatter.section(title):
            formatter.write_dl([(f"{name:<10}", entry.text) for name, entry in self._sections[title].items()])

    def main(self, args: Sequence[str] | None = None, *main_args: Any, **extra: Any) -> Any:
        """Runs `depalmactl`, reports any exception as an error message, and exits with the matching code."""
        arguments = list(sys.argv[1:] if args is None else args)
        extra["standalone_mode"] = False
        # The session is created here, and not by click, because reporting an error needs it after click's context is
        # gone. The global options fill it in.
        session = extra["obj"] = CliSession(color=not os.environ.get("NO_COLOR"))
        standard_streams.open_streams()
        try:
            with plain_ctrl_c():
                code = super().main(arguments, *main_args, **extra)
        except BrokenPipeError:
            code = 0  # the reader of our output went away (`| head`)
        except KeyboardInterrupt, click.Abort:
            code = 130
        except Exception as error:
            code = failures.report(error, as_json=_wants_json(arguments), passes_job_code=session.passes_job_code)
        standard_streams.give_up_what_cannot_be_written()
        sys.exit(code if isinstance(code, int) else 0)


def command(name: str, *, examples: Sequence[str], **settings: Any) -> Callable[[Callable[..., Any]], CliCommand]:
    """Returns the decorator that makes a `CliCommand`."""
    return click.command(name, cls=settings.pop("cls", CliCommand), examples=examples, **settings)


def refuse_other_options(ctx: click.Context, mode: str, *allowed: str) -> None:
    """Refuses every option that was typed besides `mode` and the `allowed` ones, since it would have no effect.

    Errors: click.UsageError.
    """
    for flags in _typed_options(ctx):
        if not {mode, *allowed} & set(flags):
            raise click.UsageError(f"{flags[-1]} cannot be used with {mode}", ctx)


def refuse_without(ctx: click.Context, needed: str, *dependent: str) -> None:
    """Refuses any of the `dependent` options that was typed.

    The caller has found that `needed` is missing. Errors: click.UsageError.
    """
    for flags in _typed_options(ctx):
        if set(dependent) & set(flags):
            raise click.UsageError(f"{flags[-1]} needs {needed}", ctx)


def _typed_options(ctx: click.Context) -> list[list[str]]:
    """Returns the flags of each of the subcommand's own options that is on the command line."""
    own = (one for one in ctx.command.params if isinstance(one, click.Option) and not isinstance(one, GlobalOption))
    typed = click.core.ParameterSource.COMMANDLINE
    return [option.opts for option in own if ctx.get_parameter_source(str(option.name)) is typed]


def _first_paragraph(command: click.Command) -> str:
    """Returns the first paragraph of a subcommand's help as one line, for a list of subcommands."""
    return " ".join((command.help or "").split("\n\n")[0].split()).removesuffix(".")


def _nearest(name: str, known: Sequence[str]) -> str:
    """Returns a hint for a mistyped subcommand: the most similar names, or else the first known ones."""
    from difflib import get_close_matches

    near = get_close_matches(name, known, n=2, cutoff=0.7)
    if near:
        return f"did you mean {' or '.join(near)}?"
    return f"choose from: {', '.join(known[:12])}" + (", …" if len(known) > 12 else "")


def _wants_json(arguments: Sequence[str]) -> bool:
    """Returns whether errors are to be printed as JSON.

    It scans the raw arguments for `-o`, because the error may come from the parser itself.
    """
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
