"""The option `-o` of the subcommands that can print CSV too."""

from __future__ import annotations

import click

from depalma.ctl.render.csv_output import CSV_FORMATS
from depalma.ctl.session import FORMATS, CliSession


def _store(ctx: click.Context, _option: click.Parameter, value: str | None) -> None:
    """The callback of `-o`: stores the chosen format in the session, where the subcommand reads it."""
    if value is not None:
        ctx.ensure_object(CliSession).output = value


OUTPUT_WITH_CSV = click.option(
    "-o",
    "--output",
    type=click.Choice((*FORMATS, *CSV_FORMATS)),
    metavar="FORMAT",
    expose_value=False,
    allow_from_autoenv=False,
    callback=_store,
    help=f"Print as {', '.join(FORMATS)} or csv. For spreadsheets, use csv-us or csv-de.",
)


def refuse_csv(session: CliSession, needed: str) -> None:
    """Refuses `-o csv`, which works only with the option `needed`. Errors: click.UsageError."""
    if session.output in CSV_FORMATS:
        raise click.UsageError(f"-o {session.output} needs {needed}")
