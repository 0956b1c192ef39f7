"""Help screens: groups of options, examples, and for `-h` as much of the help as fits one screen."""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping, Sequence

import click

from depalma.ctl.global_options import GlobalOption

#: The title of each group, and the flags of its options in the order in which they are printed.
OptionGroups = Mapping[str, Sequence[str]]
#: A longer option gets a line of its own, so that the descriptions keep most of an 80-column terminal.
_FLAG_COLUMNS = 22

_SCREEN_COLUMNS = 80
#: The 24th line of the terminal is for the next prompt.
_SCREEN_LINES = 23
_SHORT_FLAG_COLUMNS = 25
#: This many examples are shown even if options have to make room for them.
_FEWEST_EXAMPLES = 2


def grouped_options(command: click.Command) -> dict[str, list[click.Option]]:
    """Returns a command's own options by title. Flags of its `option_groups` that it does not have are skipped."""
    rest = [
        option
        for option in command.params
        if isinstance(option, click.Option) and not option.hidden and not isinstance(option, GlobalOption)
    ]
    wanted: OptionGroups = getattr(command, "option_groups", {})
    groups = {}
    for title, flags in wanted.items():
        groups[title] = [option for flag in flags for option in rest if flag in option.opts]
        rest = [option for option in rest if option not in groups[title]]
    groups.setdefault("Other options" if wanted else "Options", []).extend(rest)
    return {title: options for title, options in groups.items() if options}


def write_options(
    ctx: click.Context, formatter: click.HelpFormatter, title: str, options: Sequence[click.Parameter]
) -> None:
    records = [option.get_help_record(ctx) for option in options]
    with formatter.section(title):
        formatter.write_dl([_without_range(*record) for record in records if record], col_max=_FLAG_COLUMNS)


def _without_range(flags: str, text: str) -> tuple[str, str]:
    """Turns click's `Text.  [default: 5; x>=1]` into `Text (default: 5).` The range is left to the error."""
    sentence, _, extras = text.partition("  [")
    kept = [extra for extra in extras.removesuffix("]").split("; ") if extra.startswith(("default", "required"))]
    if not kept:
        return flags, sentence
    return flags, f"{sentence.removesuffix('.')} ({', '.join(kept)})."


def write_examples(formatter: click.HelpFormatter, examples: Sequence[str]) -> None:
    """Writes the examples unwrapped, so that each can be copied. A comment that does not fit goes above its command."""
    if not examples:
        return
    parts = [example.partition("  # ") for example in examples]
    comment_column = max((len(line.rstrip()) for line, _, comment in parts if comment), default=0)
    with formatter.section("Examples"):
        for line, _, comment in parts:
            command = line.rstrip()
            if not comment:
                formatter.write(f"  {command}\n")
                continue
            layouts = [f"  {command:<{comment_column}}  # {comment}\n", f"  {command}  # {comment}\n"]
            fitting = (layout for layout in layouts if len(layout) <= formatter.width + 2)
            formatter.write(next(fitting, f"  # {comment}:\n  {command}\n"))


def screen_formatter() -> click.HelpFormatter:
    """Returns the formatter that click would use on the standard screen, with its margin of two columns."""
    return click.HelpFormatter(width=_SCREEN_COLUMNS - 2)


def one_screen(ctx: click.Context, title: str, rows: Sequence[tuple[str, str]], examples: Sequence[str]) -> str:
    """Returns the whole help if it fits, and otherwise an excerpt. `rows` are the options or the subcommands.

    The room goes first to the rows, then to the examples, and then to the later paragraphs of the description.
    """
    whole = screen_formatter()
    ctx.command.format_help(ctx, whole)
    if _fits(whole.getvalue()):
        return whole.getvalue().rstrip("\n")
    paragraphs = inspect.cleandoc(ctx.command.help or "").split("\n\n")
    narrow = [example for example in examples if _fits("  " + example.partition("  # ")[0].rstrip())]
    # A group lists all of its subcommands, even if that leaves no room for examples.
    fewest = 0 if isinstance(ctx.command, click.Group) else _FEWEST_EXAMPLES
    shown = {"rows": len(rows), "examples": len(narrow), "paragraphs": len(paragraphs)}

    def excerpt() -> str:
        """Returns the help with only as many paragraphs, rows and examples as `shown` allows at present."""
        formatter = screen_formatter()
        ctx.command.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text("\n\n".join(paragraphs[: shown["paragraphs"]]))
        if shown["rows"]:
            with formatter.section(title):
                formatter.write_dl(rows[: shown["rows"]], col_max=_SHORT_FLAG_COLUMNS)
        write_examples(formatter, narrow[: shown["examples"]])
        return f"{formatter.getvalue()}\nThis is an excerpt. For all of it, see: {ctx.command_path} --help"

    for part, least in (("paragraphs", 1), ("examples", fewest), ("rows", 1)):
        while shown[part] > least and not _fits(excerpt()):
            shown[part] -= 1
    return excerpt()


def option_rows(ctx: click.Context, main_options: Mapping[str, str]) -> list[tuple[str, str]]:
    """Returns the main options with their lines or, if there are none, all options with their first sentences."""
    options = [option for group in grouped_options(ctx.command).values() for option in group]
    if main_options:
        metavars = {flag: option.metavar or "" for option in options for flag in option.opts}
        return [(f"{flag} {metavars[flag]}".rstrip(), line) for flag, line in main_options.items()]
    records = filter(None, (option.get_help_record(ctx) for option in options))
    # The later sentences of --force say what is lost, so they stay.
    return [_without_range(flags, text if "--force" in flags else _first_sentence(text)) for flags, text in records]


def _first_sentence(text: str) -> str:
    """Turns click's `First. Second.  [default: 5]` into `First.  [default: 5]`."""
    return re.sub(r"(?<=\.) [^ ].*?(?=  \[|$)", "", text)


def _fits(text: str) -> bool:
    lines = text.splitlines()
    return len(lines) <= _SCREEN_LINES and max(map(len, lines)) <= _SCREEN_COLUMNS
