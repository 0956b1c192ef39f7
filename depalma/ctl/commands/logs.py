"""`logs`: the output of tasks."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from typing import Any

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.failures import Failure
from depalma.ctl.follow_output import OutputChunk, follow_task, read_attempt
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import print_document, print_json
from depalma.ctl.render.text_format import clean, count, listed
from depalma.ctl.session import CliSession
from depalma.errors import Rejected


@command(
    "logs",
    examples=(
        "depalmactl logs 42",
        "depalmactl logs -f last                   # follow, across retries and leader changes",
        "depalmactl logs 42.7 --stderr",
        "depalmactl logs 42.7 --attempt 1",
    ),
)
@click.option("-f", "--follow", is_flag=True, help="Follow the output until the task is over.")
@click.option("--stderr", is_flag=True, help="Print stderr instead of stdout.")
@click.option("--attempt", type=Whole(1), metavar="N", help="Print the output of this attempt (the latest).")
@click.argument("target", type=ids.TARGET, metavar="JOB[.TASK]")
@click.pass_obj
def logs(session: CliSession, target: ids.Target, follow: bool, stderr: bool, attempt: int | None) -> None:
    """Print the output of a task; of a job with several tasks, one after the other in order.

    With -f it continues where an attempt ends and the next one begins, on any host and under any leader, each byte
    once, until the task is over; a message on stderr marks the end of an attempt. The output of an attempt is on its
    host. If that is gone, or has deleted it, the last 64 KiB are printed, which the masters keep, and stderr says why.
    """
    if follow and attempt:
        raise click.UsageError("--attempt is for finished output; -f follows the latest attempt")
    stream = "stderr" if stderr else "stdout"
    job, index = target
    number = ids.job_id(session, job)
    tasks = ids.tasks(session, number, index)
    if follow:
        _follow(session, tasks, stream)
    else:
        _print(session, tasks, stream, attempt, many=index is None)


def _follow(session: CliSession, tasks: Iterable[dict[str, Any]], stream: str) -> None:
    for task in tasks:
        for chunk in follow_task(session, task["id"], stream, note=session.narrate):
            if session.structured:
                print_json(_value(task["id"], stream, chunk.attempt, chunk.data))
            else:
                _write(chunk.data)


def _print(
    session: CliSession, tasks: Iterable[dict[str, Any]], stream: str, attempt: int | None, *, many: bool
) -> None:
    values = []
    waiting = asked = 0
    gone: list[str] = []
    for task in tasks:
        if not task["attempt"]:
            waiting += 1
            if not many:
                raise Failure(
                    f"{task['id']} has not started ({task['state']}); -f waits for it, and see: "
                    f"depalmactl explain {task['id']}",
                    code="not_started",
                )
            continue
        asked += 1
        chunks = _chunks(session, task["id"], stream, attempt, gone if many else None)
        if session.output == "jsonl":
            for chunk in chunks:
                print_json(_value(task["id"], stream, chunk.attempt, chunk.data))
        elif session.structured:
            gathered = list(chunks)
            number = gathered[-1].attempt if gathered else attempt or task["attempt"]
            values.append(_value(task["id"], stream, number, b"".join(chunk.data for chunk in gathered)))
        else:
            for chunk in chunks:
                _write(chunk.data)
    if waiting:
        session.narrate(f"{count(waiting, 'task')} not started yet (-f waits for them)")
    if session.output in ("json", "yaml"):
        print_document(session, values if many else values[0])
    if gone and len(gone) == asked:
        raise Failure(f"there is nothing of what {listed(gone, limit=5)} wrote", code="log_unavailable")


def _chunks(
    session: CliSession, task: str, stream: str, attempt: int | None, gone: list[str] | None
) -> Iterator[OutputChunk]:
    """Yields the output. Of several tasks, one whose output is unavailable does not hide that of the others: it is
    added to `gone`."""
    try:
        yield from read_attempt(session, task, stream, attempt)
    except Rejected as error:
        if gone is None or error.code != "log_unavailable":
            raise
        gone.append(task)
        session.warn(f"{task}: {clean(str(error))}")


def _value(task: str, stream: str, attempt: int, data: bytes) -> dict[str, Any]:
    return {"task": task, "attempt": attempt, "stream": stream, "text": data.decode("utf-8", "replace")}


def _write(data: bytes) -> None:
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()
