"""`code diff`: what changed between two entries of the code log."""

from __future__ import annotations

import click

from depalma.client.routes import code
from depalma.ctl.command import command
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import print_document
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession

_COLORS = {"+": "green", "-": "red", "@": "cyan"}


@command("diff", examples=("depalmactl code diff 12", "depalmactl code diff 12 --from 7 -o name"))
@click.option(
    "--from", "earlier", type=Whole(0), metavar="INDEX", help="Compare with this entry (default: the previous one)."
)
@click.argument("index", type=Whole(1), metavar="INDEX")
@click.pass_obj
def code_diff(session: CliSession, index: int, earlier: int | None) -> None:
    """Show the difference between two versions of the code."""
    found = session.run(code.diff(index, earlier))
    if session.structured:
        print_document(session, found)
        return
    for file in found["files"]:
        path = clean(file["path"] if file["path"] == file["name"] else f"{file['name']}/{file['path']}")
        if session.output == "name" or file["note"]:
            click.echo(path if session.output == "name" else f"{path}: {file['change']}; {clean(file['note'])}")
            continue
        click.echo("--- /dev/null" if file["change"] == "added" else f"--- {found['from']}/{path}")
        click.echo("+++ /dev/null" if file["change"] == "removed" else f"+++ {found['to']}/{path}")
        for line in file["diff"].split("\n")[:-1]:
            text = "\t".join(map(clean, line.split("\t")))
            click.echo(click.style(text, fg=_COLORS.get(line[:1])) if session.color else text)
    if found["more"]:
        session.warn(f"these are only the first {len(found['files'])} files")
