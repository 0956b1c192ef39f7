"""`grep` and `tail`: a few lines of output that may be too large to fetch."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.failures import Failure
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import Row, print_document, print_json
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.errors import Rejected

_STDERR = click.option("--stderr", is_flag=True, help="Read stderr instead of stdout.")
_ATTEMPT = click.option("--attempt", type=Whole(1), metavar="N", help="Read the output of this attempt (the latest).")
_TARGET = click.argument("target", type=ids.TARGET, metavar="JOB[.TASK]")


@command("grep", examples=("depalmactl grep 'out of memory' 42 --stderr", "depalmactl grep --case NaN 42.7"))
@click.option("--case", is_flag=True, help="Tell capital letters from small ones.")
@_STDERR
@_ATTEMPT
@click.argument("text")
@_TARGET
@click.pass_obj
def grep(session: CliSession, text: str, target: ids.Target, case: bool, stderr: bool, attempt: int | None) -> None:
    """Print the lines of output that have a text; exit with 1 if there are none. The hosts search their own files."""

    def lines(task: str, which: Row) -> Iterator[Any]:
        found: Row = {"next": 0}
        while found["next"] is not None:
            found = _get(session, f"{task}/output/search", q=text, case=case, offset=found["next"], limit=1000, **which)
            yield from found["hits"]

    if not _print(session, _of_tasks(session, target, stderr, attempt, lines), named=target[1] is None):
        raise Failure(f"no line has {text!r}", code="not_found")


@command("tail", examples=("depalmactl tail 42.7", "depalmactl tail -n 1 42 --stderr"))
@click.option("-n", "--lines", "most", type=Whole(1), default=10, show_default=True, metavar="N", help="So many.")
@_STDERR
@_ATTEMPT
@_TARGET
@click.pass_obj
def tail(session: CliSession, target: ids.Target, most: int, stderr: bool, attempt: int | None) -> None:
    """Print the last lines of a task's output, or of each task of a job."""

    def lines(task: str, which: Row) -> Iterator[Any]:
        found = _get(session, f"{task}/output", **which)
        last = found["lines"]
        while len(last) < most and found["offset"] > found["first"]:
            found = session.get(f"/v1/tasks/{task}/output", before=found["offset"], limit=256 * 1024, **which)
            last[:0] = found["lines"]
        yield from last[-most:]

    _print(session, _of_tasks(session, target, stderr, attempt, lines), named=target[1] is None)


def _get(session: CliSession, path: str, **query: Any) -> Any:
    found = session.get(f"/v1/tasks/{path}", **query)
    if found["note"]:
        session.warn(clean(found["note"]))
    return found


def _of_tasks(
    session: CliSession,
    target: ids.Target,
    stderr: bool,
    attempt: int | None,
    lines: Callable[[str, Row], Iterator[Any]],
) -> Iterator[Row]:
    for task in ids.tasks(session, ids.job_id(session, target[0]), target[1]):
        which = {"stream": "stderr" if stderr else "stdout", "attempt": attempt or task["attempt"]}
        try:
            for offset, text in lines(task["id"], which) if task["attempt"] else ():
                yield {"task": task["id"], "offset": offset, "text": text}
        except Rejected as error:
            if target[1] is not None or error.code != "log_unavailable":
                raise
            session.warn(clean(str(error)))


def _print(session: CliSession, lines: Iterable[Row], *, named: bool) -> bool:
    """Returns whether there was a line."""
    if session.output in ("json", "yaml"):
        print_document(session, everything := list(lines))
        return bool(everything)
    line = None
    for line in lines:
        if session.structured:
            print_json(line)
        else:
            click.echo(f"{line['task']}: " * named + line["text"])
    return line is not None
