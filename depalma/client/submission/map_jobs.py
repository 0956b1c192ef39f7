"""A job of commands from Python or from a graph's file, with a task for each item if it has any."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from depalma.client.submission import item_sources, specs
from depalma.client.submission.item_sources import Items, Texts
from depalma.client.submission.job_fields import bad_option, listed, path_text
from depalma.client.submission.job_inputs import split_own_inputs
from depalma.client.submission.specs import CommandArgument, PreparedJob
from depalma.client.submission.tables import Table
from depalma.common.files import whole_files
from depalma.errors import ArchiveError
from depalma.model.submission.map_template import count_places
from depalma.model.submission.typed_commands import ONE_VALUE, typed_words

#: A value for each task, or a list of values, or lists by their names, of which all combinations are run.
Arguments = Iterable[CommandArgument | Sequence[CommandArgument]] | Mapping[str, Iterable[CommandArgument]]


def command_job(argv: Sequence[str], options: Mapping[str, Any], *, is_line: bool = False) -> PreparedJob:
    """Returns a command job. `options` also has the keywords of `Client.command`. Errors: TypeError, ValueError."""
    options = specs.rereadable(options)
    cwd, array = options.pop("cwd", ""), options.pop("array", None)
    if not isinstance(literal_braces := options.pop("literal_braces", None), bool | None):
        raise bad_option("literal_braces", literal_braces, "true or false")
    if not isinstance(options.get("by"), str | None):
        raise bad_option("by", options["by"], "the name of a column, or a text such as '{sample}_{lane}'")
    sources = {name: given for name in ("csv", "arguments") if (given := options.pop(name, None)) is not None}
    if sources and options.get("each_file") is not None:
        raise bad_option("each_file", options["each_file"], f"no {' or '.join(sources)} beside it")
    if item_sources.finds_local_files(options.get("each_file")):
        sources["each_file"] = options.pop("each_file")
    if sources and array is not None:
        raise bad_option("array", array, f"no array beside {' or '.join(sources)}, which give the tasks themselves")
    shared = {"inputs": split_own_inputs(options.get("inputs"))[1]} if sources else {}
    job = specs.command_job(argv, cwd=cwd, indices=array, options=options | shared, is_line=is_line)
    if not sources and not job.spec.open:  # It may get its items later, from files or from the job that it follows.
        return replace(job, spec=replace(job.spec, columns=ONE_VALUE)) if literal_braces else job
    given = options | sources | {"literal_braces": literal_braces}
    texts = item_sources.texts_of(typed_words(job.spec), given, is_line=is_line)
    table, note = _table_of(sources, texts)
    hosts = job.spec.hosts or 1
    items = item_sources.items_of(table, texts, may_have_names=not job.spec.open and hosts == 1)
    if sources and texts.own_inputs:
        from depalma.client.transfers.own_files import beside_own_files

        if (inputs := beside_own_files(shared["inputs"], texts.own_inputs, items)) != shared["inputs"]:
            job = specs.command_job(argv, cwd=cwd, indices=array, options=options | {"inputs": inputs}, is_line=is_line)
    if sources:
        job = replace(job, note=note, arguments=[], spec=replace(job.spec, count=0))
    return _with_items(job, items, texts, hosts)


def _table_of(sources: Mapping[str, Any], texts: Texts) -> tuple[Table, str]:
    """Returns the rows that the sources give together, and what the user should know of them. Errors: ValueError."""
    if "each_file" in sources:
        return item_sources.local_files(path_text("each_file", sources["each_file"])), ""
    lists = _lists_of(sources.get("arguments", {}))
    if "csv" not in sources:  # Tasks may be added to an empty list.
        return item_sources.combined(lists, texts) if any(one.rows for one in lists) else Table([]), ""
    path = path_text("csv", sources["csv"])
    try:
        sheet = item_sources.sheet_of(whole_files.read(path, whole_files.LIST_BYTES), path, texts, lists)
    except OSError as error:
        raise ValueError(f"csv: {path}: {error.strerror}") from error
    return item_sources.combined([sheet, *lists], texts), item_sources.header_note(sheet, texts)


def _lists_of(arguments: object) -> list[Table]:
    """Returns the option `arguments` as tables: one, or one for each name. Errors: ValueError."""
    if isinstance(arguments, Mapping):
        for name in arguments:
            if not isinstance(name, str) or not name:
                raise bad_option("arguments", name, "a name for each list")
        return [
            Table([(value,) for value in _values(f"arguments.{name}", values)], (name,), "arguments")
            for name, values in arguments.items()
        ]
    if isinstance(arguments, str | os.PathLike):
        raise bad_option("arguments", arguments, "a list, or lists by their names; a table in a file is given as csv")
    given = listed("arguments", arguments, "texts, or of lists of them")
    rows = [_values("arguments", one if isinstance(one, list | tuple) else (one,)) for one in given]
    for row in rows:
        if not row or len(row) != len(rows[0]):
            raise bad_option("arguments", list(row), f"as many values for each task as the first has: {list(rows[0])}")
    return [Table(rows)]


def _values(name: str, given: object) -> tuple[str, ...]:
    return tuple(specs.argument_text(name, one) for one in listed(name, given, "texts, numbers or paths"))


def _with_items(job: PreparedJob, items: Items, texts: Texts, hosts: int) -> PreparedJob:
    """Returns the job with a task for each item on each of its hosts, and with their own files."""
    # On several hosts, the tasks of one row share its number, so their indices do not tell it.
    columns = replace(items.columns, in_rows=items.columns.count > 1 or (items.template.is_numbered and hosts > 1))
    if job.spec.open and columns.in_rows:
        raise ValueError("open: a task of an open job has one argument, and on several hosts no {#}")
    if not items.rows:
        text = " ".join(texts.words)
        is_plain = count_places(text, columns) == count_places(text, ONE_VALUE)
        return job if is_plain and not texts.literal_braces else replace(job, spec=replace(job.spec, columns=columns))
    arguments = items._replace(columns=columns).arguments(range(1, len(items.rows) + 1), hosts)
    spec = replace(job.spec, columns=columns, by=items.by, count=len(arguments))
    job = replace(job, spec=spec, arguments=[one.encode(errors="surrogateescape") for one in arguments])
    if not texts.own_inputs:
        return job
    from depalma.client.transfers.own_files import pack_own_files

    try:
        files = pack_own_files(texts.own_inputs, items, range(1, len(items.rows) + 1))
    except ArchiveError as error:
        raise ArchiveError(f"inputs: {error}") from error
    return replace(job, spec=replace(spec, each_file=files.each_file), own_files=files)
