"""Gives the copy of a job a new command, or an edited form of the job's `command_line`. [pure]

An edited line stays a line. Edited words stay words, unless the text has a shell's syntax outside of quotes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from depalma.model.data.each_file import lacks_tasks
from depalma.model.jobs import Columns, JobSpec
from depalma.model.software.images import IMAGE_COMMAND
from depalma.model.submission.cells import is_map, places_in_options
from depalma.model.submission.map_template import count_places
from depalma.model.submission.shell_lines import names_no_program, needs_shell, split_words, unquoted_part
from depalma.model.submission.typed_commands import (
    ONE_VALUE,
    begins_with_assignment,
    command_line,
    first_word,
    typed_words,
)

#: What a new command leaves of the former one, unless it names these fields.
NO_COMMAND: Mapping[str, Any] = {"argv": (), "line": "", "shell": "", "script": False}


def edited_fields(spec: JobSpec, text: str) -> dict[str, Any]:
    """Returns the fields of a job that runs an edited text in place of its command. Errors: ValueError."""
    if not text.strip():
        raise ValueError("it is empty")
    # Words that name an exported function keep their Bash, and the step of a graph stays strict.
    fields = {**NO_COMMAND, "shell": "" if spec.shell == "/bin/sh" else spec.shell}
    if not (spec.line or needs_shell(text.strip()) or begins_with_assignment(spec, text.strip())):
        return fields | {"argv": split_words(text)}
    if names_no_program(text.strip()):  # Such a line may succeed without any work.
        raise ValueError(
            "it is read as a shell line, and names no program; for words, use: submit --like JOB -- WORD..."
        )
    return fields | {"line": text}


def with_script_of(earlier: JobSpec, copy: JobSpec) -> JobSpec:
    """Returns a copy that runs the earlier job's script if its command begins with the name of that."""
    is_named = not copy.script and first_word(copy) == first_word(earlier)
    return replace(copy, script=earlier.script) if is_named else copy


def check_image_command(earlier: JobSpec, copy: JobSpec) -> None:
    """Refuses words that were added to the name of an image's own command. Errors: ValueError."""
    words = copy.line.split() or copy.argv
    if earlier.argv == (IMAGE_COMMAND,) and IMAGE_COMMAND in words and len(words) > 1:
        raise ValueError(f"{IMAGE_COMMAND} stands for the image's own command only when alone; write out all its words")


def with_values_of(
    earlier: JobSpec, copy: JobSpec, text: str | None, *, is_task: bool, fills_quotes: bool | None
) -> JobSpec:
    """Returns the copy of a map with the tasks' values if its new command takes them, and otherwise without.

    The values go only where the command has replacement strings. They are appended only if the whole of a map is copied
    that has them appended too. If the command is an edited `text`, replacement strings within quotes count only with
    `fills_quotes`, which by default is as in the earlier job. Errors: ValueError.
    """
    columns = _columns_of(earlier)
    appends = columns.appends and not is_task and not _count_places(earlier, columns)
    takes_values = appends or not columns.appends or bool(_count_places(copy, columns))
    if fills_quotes is None:
        fills_quotes = has_quoted_places(earlier)
    if text is not None and not fills_quotes and _has_quoted_places(text, columns):
        if appends or count_places(unquoted_part(text), columns):
            raise ValueError(
                "the values of a task would also replace the braces within quotes; allow that with "
                "fills_quotes (in the page: “Replace {} and {1} within quotes too”), "
                "or write { } for braces that are to stay"
            )
        takes_values = False
    of_options = places_in_options(replace(copy, columns=columns, each_file=None, reads=()))
    if not takes_values and earlier.option_places and of_options:
        raise ValueError(
            f"it takes no values, but --env or --output needs {of_options[0]}; use that in the command too"
        )
    return replace(copy, columns=columns) if takes_values else replace(copy, columns=None, arguments=None)


def changed_meaning(earlier: JobSpec, changes: Mapping[str, Any]) -> str:
    """Returns what a copy would inherit from a map of 0.7, and read otherwise than that did; empty if nothing."""
    if earlier.option_places or not is_map(earlier):
        return ""
    if lacks_tasks(earlier) and earlier.each_file and earlier.each_file.pattern and "each_file" not in changes:
        return "the pattern of --each-file"
    env = {name: value for name, value in earlier.env.items() if name not in changes.get("env", ())}
    inherited = replace(earlier, env=env, outputs=() if "outputs" in changes else earlier.outputs, each_file=None)
    return next((f"{typed} in --env or --output" for typed in places_in_options(inherited)), "")


def like_words(earlier: JobSpec, copy: JobSpec) -> tuple[str, ...]:
    """Returns the words with which `submit --like` gives a copy its command; none if that command is not for it.

    A shell has removed the quotes of such words, so in the copy of a map all their replacement strings get values.
    """
    keeps_braces = (
        earlier.arguments is not None and copy.arguments is None and _count_places(copy, _columns_of(earlier))
    )
    return () if keeps_braces else typed_words(copy)


def has_quoted_places(spec: JobSpec) -> bool:
    """Returns whether the `command_line` of a map has replacement strings within quotes."""
    return _has_quoted_places(command_line(spec), spec.columns or ONE_VALUE)


def _has_quoted_places(text: str, columns: Columns) -> bool:
    return count_places(text, columns) > count_places(unquoted_part(text), columns)


def _count_places(spec: JobSpec, columns: Columns) -> int:
    return sum(count_places(word, columns) for word in typed_words(spec))


def _columns_of(spec: JobSpec) -> Columns:
    """Returns the columns for a new command of a map.

    A job that names none gets all replacement strings, unless its command has such braces as mere text.
    """
    return spec.columns or Columns(literal_braces=_count_places(spec, Columns()) > _count_places(spec, ONE_VALUE))
