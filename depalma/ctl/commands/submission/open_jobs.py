"""`add`, `close`: open jobs, to which tasks are added while they run."""

from __future__ import annotations

import click

from depalma.client.routes import submissions
from depalma.ctl import ids
from depalma.ctl.command import CliCommand, command
from depalma.ctl.map.inputs import SEPARATORS, arguments_of, separator
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.post_job import post_tasks


class _Add(CliCommand):
    """Parses options anywhere before `:::`, and takes everything from there on as arguments."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = separator(args)
        return super().parse_args(ctx, [*args[:at], *(["--"] if at < len(args) else []), *args[at:]])


@command(
    "add",
    cls=_Add,
    examples=(
        "depalmactl add 42 ::: c.png d.png",
        "find /data -name '*.png' | depalmactl add --close 42",
    ),
)
@click.option("-0", "--null", is_flag=True, help="Split files and stdin at NUL bytes, as find -print0 writes them.")
@click.option("--close", "closes", is_flag=True, help="Close the job afterwards.")
@click.argument("job", type=ids.JOB, metavar="JOB")
@click.argument("words", nargs=-1, metavar="[::: A B C | :::: FILE…]", type=click.UNPROCESSED)
@click.pass_context
def add(ctx: click.Context, /, job: str, words: tuple[str, ...], closes: bool, null: bool) -> None:
    """Add tasks to a job that was started with `map --open`.

    Each argument after `:::` becomes a task. So does each line of the files after `::::`, or of stdin. The ids of the
    first and the last new task are printed.
    """
    session = ctx.find_object(CliSession)
    assert session is not None
    if words and words[0] not in SEPARATORS:
        raise click.UsageError("put ::: before the arguments: depalmactl add JOB ::: A B C", ctx)
    arguments = arguments_of(ctx, words, null=null)
    number = ids.job_id(session, job)
    first = post_tasks(session, number, arguments)
    last = first + len(arguments) - 1
    if closes:
        session.run(submissions.close(number))
    show_value(session, {"job": number, "first": first, "last": last}, [], key="first")
    if not session.structured and session.output != "name":
        click.echo(f"{number}.{first} {number}.{last}")
        session.narrate(
            f"added {count(len(arguments), 'task')} to job {number}{', which is closed now' if closes else ''}"
        )


@command("close", examples=("depalmactl close 42",))
@click.argument("job", type=ids.JOB, metavar="JOB")
@click.pass_obj
def close(session: CliSession, job: str) -> None:
    """Say that an open job gets no more tasks. It ends after its last task."""
    number = ids.job_id(session, job)
    session.run(submissions.close(number))
    if session.structured or session.output == "name":
        show_value(session, {"job": number}, [], key="job")
    session.narrate(f"job {number} is closed")
