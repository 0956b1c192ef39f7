"""A job of commands with a task for each item."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from depalma.client.submission import specs
from depalma.client.submission.job_fields import bad_option, listed
from depalma.client.submission.specs import PreparedJob
from depalma.model.jobs import Columns
from depalma.model.submission.map_rows import argument_of
from depalma.model.submission.map_template import REPLACEMENT, count_places, refuse_own_arguments
from depalma.model.submission.typed_commands import ONE_VALUE, template_of


def command_job(argv: Sequence[str], options: dict[str, Any], *, is_line: bool = False) -> PreparedJob:
    """Returns a command job, whose `arguments` fill the replacement strings of a map. Errors: TypeError, ValueError."""
    cwd, array, given = options.pop("cwd", ""), options.pop("array", None), options.pop("arguments", None)
    if not isinstance(literal_braces := options.pop("literal_braces", None), bool | None):
        raise bad_option("literal_braces", literal_braces, "true or false")
    rows = None if given is None else rows_of(given)
    firsts = None if rows is None else [row[0] for row in rows]
    job = specs.command_job(argv, cwd=cwd, indices=array, arguments=firsts, options=options, is_line=is_line, rows=rows)
    if not rows and not job.spec.open:
        if literal_braces:  # The job may get its arguments later, from files or from the job that it follows.
            return msgspec.structs.replace(job, spec=msgspec.structs.replace(job.spec, columns=ONE_VALUE))
        return job
    rows = rows or []
    columns = Columns(count=len(rows[0]) if rows else 1, literal_braces=bool(literal_braces))
    template = template_of(msgspec.structs.replace(job.spec, columns=columns))
    refuse_own_arguments(job.spec.line)
    text = " ".join(argv)
    if not rows and count_places(text, columns) == count_places(text, ONE_VALUE):
        return job
    for key in () if literal_braces else ("cwd", "stdout", "stderr", "outputs"):
        if found := REPLACEMENT.search(str(getattr(job.spec, key))):
            raise ValueError(f"{key}: {found[0]} is replaced in the command only")
    # On several hosts, the tasks of one row share its number, so their indices do not tell it.
    copies = job.spec.count // len(rows) if rows else 1
    arguments = job.arguments
    if columns.count > 1 or (template.is_numbered and copies > 1):
        if job.spec.open:
            raise ValueError("open: a task of an open job has one argument, and on several hosts no {#}")
        columns = msgspec.structs.replace(columns, in_rows=True)
        texts = (tuple(value.decode() for value in specs.packed_items("command", row)) for row in rows)
        numbered = (
            argument_of(columns, row, number if template.is_numbered else None) for number, row in enumerate(texts, 1)
        )
        arguments = [one.encode() for one in numbered for _ in range(copies)]
    return msgspec.structs.replace(job, spec=msgspec.structs.replace(job.spec, columns=columns), arguments=arguments)


def rows_of(arguments: object) -> list[tuple[Any, ...]]:
    """Returns the values of each task: an argument is one value, or a list of them. Errors: ValueError."""
    given = listed("arguments", arguments, "texts, or of lists of them")
    rows = [tuple(one) if isinstance(one, list | tuple) else (one,) for one in given]
    for row in rows:
        if not row or len(row) != len(rows[0]):
            raise bad_option("arguments", list(row), f"as many values for each task as the first has: {list(rows[0])}")
    return rows
