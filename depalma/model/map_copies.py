"""Gives a new command the rows of an earlier map, just as `map` would have done. [pure]"""

from __future__ import annotations

from collections.abc import Sequence

from depalma.model.jobs import SCRIPT_START
from depalma.model.map_template import REPLACEMENT, Row, Template, TemplateError, with_positions
from depalma.model.task_parameters import has_assignments, headings_in, row_in
from depalma.model.typed_commands import TypedCommand


def drops_values(command: TypedCommand, earlier_argv: tuple[str, ...], argument: str) -> bool:
    """Returns whether the earlier command of a map has replacement strings, such as `{}`, and the new one has none.

    `argument` is that of one task of the earlier map. Errors: TemplateError.
    """
    if not any(map(REPLACEMENT.search, earlier_argv)):
        return False
    row, headings = row_in(earlier_argv, argument)[0], headings_of(earlier_argv, argument)
    if not any(map(REPLACEMENT.search, _words(command, headings))):
        return True  # Even the braces that `map` refuses are harmless then.
    return not _template(command, [row], headings, literal_braces=_has_literal_braces(earlier_argv)).has_places


def _has_literal_braces(argv: tuple[str, ...]) -> bool:
    """Returns whether the map with this `argv` was submitted with `--literal-braces`.

    Without that option, `map` turns every replacement string other than `{}` into a shell variable. So any that is
    still in the `argv` was meant literally.
    """
    return plain_argv(argv) is None


def plain_argv(command: TypedCommand) -> tuple[str, ...] | None:
    """Returns the `argv` of a map whose arguments are single values as they are; None if the command needs more."""
    try:
        template = _template(command, [("",)])
    except TemplateError:
        return None
    return tuple(template.argv(starter=_starter(command))) if template.is_plain else None


def mapped_again(
    command: TypedCommand, earlier_argv: tuple[str, ...], arguments: Sequence[str], indices: Sequence[int]
) -> tuple[tuple[str, ...], list[str]]:
    """Returns the `argv` and the tasks' arguments with which a new command runs on the rows of an earlier map.

    The rows are recovered from the earlier `arguments`, which belong to the tasks with these `indices`. Errors:
    TemplateError.
    """
    stored = [row_in(earlier_argv, argument) for argument in arguments]
    rows = [row for row, _ in stored]
    widest = arguments[rows.index(max(rows, key=len))]
    literal_braces = _has_literal_braces(earlier_argv)
    template = _template(command, rows, headings_of(earlier_argv, widest), literal_braces=literal_braces)
    return tuple(template.argv(rows, _starter(command))), [
        template.argument(row, number or index + 1) for (row, number), index in zip(stored, indices, strict=True)
    ]


def headings_of(argv: tuple[str, ...], argument: str) -> Sequence[str]:
    """Returns the names of the columns in a task's argument; empty if its map had no `--header`."""
    headings = headings_in(argument) if has_assignments(argv) else []
    return headings if any(headings) else ()


def _template(
    command: TypedCommand, rows: Sequence[Row], headings: Sequence[str] = (), *, literal_braces: bool = False
) -> Template:
    """Returns the template of a typed command for these rows, which may differ in their numbers of columns."""
    widths = min(map(len, rows)), max(map(len, rows))
    words, is_word = _words(command, headings), not isinstance(command, str)
    return Template(words, *widths, literal_braces=literal_braces, is_word=is_word, headings=headings)


def _words(command: TypedCommand, headings: Sequence[str]) -> list[str]:
    """Returns a command's words without a script's wrapper, and with positions (`{2}`) for column names (`{lr}`)."""
    words = (command,) if isinstance(command, str) else command[len(_starter(command)) :]
    # The earlier command is shown with positions, so `{2}` stays one even beside a column that is named `2`.
    names = ["" if REPLACEMENT.fullmatch(f"{{{heading}}}") else heading for heading in headings]
    return [with_positions(word, names) for word in words]


def _starter(command: TypedCommand) -> tuple[str, ...]:
    """Returns the shell wrapper with which a script's command begins; empty for any other command."""
    return SCRIPT_START if command[: len(SCRIPT_START)] == SCRIPT_START else ()
