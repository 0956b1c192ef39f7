"""The parts of help screens: groups of options, and examples."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import click

from depalma.ctl.global_options import GlobalOption

#: The title of each group, and the flags of its options in the order in which they are printed.
OptionGroups = Mapping[str, Sequence[str]]
#: A longer option gets a line of its own, so that the descriptions keep most of an 80-column terminal.
_FLAG_COLUMNS = 22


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
        formatter.write_dl([without_range(*record) for record in records if record], col_max=_FLAG_COLUMNS)


def without_range(flags: str, text: str) -> tuple[str, str]:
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
