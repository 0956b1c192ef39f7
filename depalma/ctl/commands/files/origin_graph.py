"""`origin --output`: saves the steps behind a result as a graph, and says how to run it."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from depalma.ctl.render.output import print_document
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import ResultOriginJson


def save_graph(session: CliSession, found: ResultOriginJson, directory: str | None, env: Sequence[str]) -> None:
    """Writes the directory, and prints the graph's file. Errors: click.UsageError; those of `write_graph`."""
    from depalma.client.transfers.graph_directory import write_graph
    from depalma.ctl.spec.job_options import checked_output

    if not directory:
        raise click.UsageError("name the directory for the graph with --output DIR")
    file = session.run(write_graph(found, checked_output(directory), env))
    if session.structured:
        print_document(session, {"file": str(file)})
        return
    click.echo(clean(str(file)))
    session.narrate(clean(f"to run it: cd {shlex.quote(directory)} && depalmactl submit --wait -f {file.name}"))
