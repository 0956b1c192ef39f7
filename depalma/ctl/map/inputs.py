"""The arguments of `map` and `add`: the words and files that give them, and a file for each task."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from typing import NamedTuple

import click

from depalma.client.routes import jobs
from depalma.client.submission.item_sources import NOTHING, Items, Texts, finds_local_files, sheet_of
from depalma.client.submission.job_inputs import split_own_inputs
from depalma.client.submission.tables import Table, cut
from depalma.common.files import whole_files
from depalma.ctl import ids
from depalma.ctl.option_values import MAX_TASKS
from depalma.ctl.session import CliSession
from depalma.errors import ArchiveError
from depalma.model.jobs import EachFile
from depalma.model.text import saved_text

#: What stands before arguments, and before names of files of arguments; with `+`, linked to the source before.
SEPARATORS = (":::", "::::", ":::+", "::::+")

_POLL_S = 10.0


class Source(NamedTuple):
    """The words after one `:::`, or the lines of one file."""

    values: list[str]
    linked: bool = False
    file: str = ""  #: its name in messages; empty for words


def separator(words: Sequence[str]) -> int:
    """Returns the position of the first `:::` or its like, or the number of words if there is none."""
    return next((at for at, word in enumerate(words) if word in SEPARATORS), len(words))


def sources_of(words: Sequence[str], *, null: bool = False) -> list[Source]:
    """Returns the sources of words that begin with a separator; stdin if there are none. Errors: click.UsageError."""
    if not words and sys.stdin.isatty():
        raise click.UsageError("no arguments: give them after ':::', or one a line on stdin")
    sources: list[Source] = []
    words = words or ("::::", "-")
    while words:
        end = 1 + separator(words[1:])
        mark, given, words = words[0], list(words[1:end]), words[end:]
        linked = mark.endswith("+")
        if mark.startswith("::::") and given:
            sources += [Source(_read(name, null=null), linked, _shown(name)) for name in given]
        else:
            sources.append(Source(given, linked))
    return sources


def arguments_of(ctx: click.Context, words: Sequence[str], *, null: bool = False) -> list[str]:
    """Returns the words after one `:::`, or the lines of all files after one `::::`. Errors: click.UsageError."""
    if any(word in SEPARATORS for word in words[1:]):
        raise click.UsageError("tasks of an open job have one argument each: give one ::: or ::::", ctx)
    arguments = [value for source in sources_of(words, null=null) for value in source.values]
    if not arguments:
        raise click.UsageError(NOTHING, ctx)
    return arguments


def table_of(source: Source, colsep: re.Pattern[str] | None, *, has_header: bool) -> Table:
    """Returns a source as a table, which has one column unless an option cuts it. Errors: BadItems."""
    if colsep is None and not has_header:
        return Table([(value,) for value in source.values], linked=source.linked)
    return cut(source.values, source.file, colsep, has_header=has_header)._replace(linked=source.linked)


def csv_table(name: str, texts: Texts, lists: Sequence[Table]) -> Table:
    """Returns the table in a file, or in stdin for `-`. Errors: click.UsageError, BadItems."""
    return sheet_of(_bytes_of(name, b"\n"), _shown(name), texts, lists)


def parse_colsep(text: str) -> re.Pattern[str]:
    """Returns the regular expression between columns. Errors: ValueError."""
    if "[[:" in text:
        raise ValueError(f"{text!r}: classes of POSIX are not supported; there are \\s, \\d and \\w")
    try:
        pattern = re.compile(text)
    except re.error as error:
        raise ValueError(f"{text!r} is not a regular expression: {error}") from None
    if pattern.fullmatch(""):
        raise ValueError(f"{text!r} is a regular expression that matches everywhere; a bar is written '\\|'")
    return pattern


def _read(name: str, *, null: bool) -> list[str]:
    """Returns the arguments in a file, or in stdin for `-`: its lines, or with `null` its NUL-terminated parts."""
    data = _bytes_of(name, b"\0" if null else b"\n")
    if null:
        return data.decode("utf-8", "surrogateescape").removesuffix("\0").split("\0") if data else []
    try:
        return saved_text.lines(_without_empty_end(saved_text.decode(data, _shown(name))))
    except saved_text.BadText as error:
        raise click.UsageError(f"{error} (a list of `find -print0` needs -0, and may have any bytes)") from error


def _without_empty_end(text: str) -> str:
    """Drops the empty lines after the last argument, which editors leave and which shift no task."""
    return text[: text.find("\n", len(text.rstrip())) + 1 or None]


def _bytes_of(name: str, end: bytes) -> bytes:
    """Returns the contents of a file of arguments, each of which ends with `end`. Errors: click.UsageError."""
    try:
        data = whole_files.read_or_stdin(name, whole_files.LIST_BYTES)
    except OSError as error:
        raise click.UsageError(f"{name}: {error.strerror}") from error
    if data.count(end) > MAX_TASKS:  # counted first, as a list takes many times the room
        raise click.UsageError(f"{name}: the file has more than {MAX_TASKS:,} arguments, the limit of a job")
    return data


def _shown(name: str) -> str:
    return "stdin" if name == "-" else name


def take_own_inputs(ctx: click.Context) -> None:
    """Takes the inputs that differ by task, and a pattern of local files, out of the options that make the spec."""
    own, shared = split_own_inputs(ctx.params["inputs"])
    if own:
        ctx.params["inputs"] = tuple(shared)
    if own or ctx.params["each_file"]:
        if ctx.params["cwd"]:
            raise click.UsageError("a task gets its own file in a scratch directory, so leave out --cwd")
        ctx.params["in_scratch"] = True  # So a ./script is sent.
    if finds_local_files(pattern := ctx.params["each_file"]):
        # The shell has made several words of a pattern, and the second file would be run as the command.
        if not re.search(r"[*?[]", pattern):
            raise click.UsageError(f"--each-file takes a pattern in quotes, such as 'raw/*.fq', and not {pattern}")
        ctx.params["each_file"] = None


def own_files_of(
    session: CliSession, entries: Sequence[str], items: Items, numbers: Sequence[int], *, upload: bool
) -> EachFile:
    """Returns what gives the items with these numbers their local files. Errors: click.BadParameter."""
    from depalma.client.transfers.own_files import pack_own_files, upload_own_files

    try:
        files, progress = pack_own_files(entries, items, numbers), False if session.quiet else None
        return session.upload(lambda: session.run(upload_own_files(files, progress))) if upload else files.each_file
    except ArchiveError as error:
        raise click.BadParameter(str(error), param_hint="'--input'") from error


def found_files(session: CliSession, job: int) -> list[str]:
    """Waits until the tasks of a job with `--each-file` are found, or it has ended, and returns their files."""
    view, index = session.run(jobs.job_when_changed(job, None, _POLL_S))
    while view["awaits_tasks"]:
        view, index = session.run(jobs.job_when_changed(job, index, _POLL_S))
    return [task["files_name"] for task in ids.tasks(session, job, None)]
