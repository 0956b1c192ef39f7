"""`context`: which cluster `depalmactl` and `Client()` talk to."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from depalma.ctl.command import SubGroup
from depalma.ctl.render.output import Column, Row, show_rows, show_value
from depalma.ctl.render.text_format import listed
from depalma.ctl.session import CliSession
from depalma.model.text.names import normalised

_COLUMNS: Sequence[Column[Row]] = (
    Column("NAME", lambda row: row["name"]),
    Column("CURRENT", lambda row: "*" if row["current"] else ""),
    Column("MASTERS", lambda row: listed(row["masters"]), cut=True),
    Column("TOKEN FILE", lambda row: row["token_file"], cut=True),
)


@click.group(
    "context",
    cls=SubGroup,
    examples=(
        "depalmactl context add lab https://10.0.0.1:7070 --token-file ~/lab.token --ca ~/lab.crt --use",
        "depalmactl context use lab",
    ),
)
def context() -> None:
    """Choose which cluster to use.

    A context is a saved cluster: the addresses of its masters, and your token file. The variables DEPALMA_MASTERS and
    DEPALMA_CONTEXT override the current context, and options override both.
    """


@context.command(
    "add",
    examples=(
        "depalmactl context add lab https://10.0.0.1:7070,https://10.0.0.2:7070 --token-file ~/lab.token --ca ca.crt",
        "depalmactl context add home http://127.0.0.1:7070 --token-file ./token --use",
    ),
)
@click.option(
    "--token-file", type=click.Path(exists=True, dir_okay=False), metavar="FILE", help="Read your token from this file."
)
@click.option(
    "--ca", type=click.Path(exists=True, dir_okay=False), metavar="FILE", help="Trust this CA certificate for https."
)
@click.option("--use", is_flag=True, help="Make it the current context.")
@click.argument("name", type=normalised, metavar="NAME")
@click.argument("masters", metavar="URL,URL,…")
@click.pass_obj
def context_add(
    session: CliSession, name: str, masters: str, token_file: str | None, ca: str | None, use: bool
) -> None:
    """Save a cluster under a name, or replace the one with that name."""
    from depalma.client.connecting import context_file, contexts

    token_path = str(Path(token_file).resolve()) if token_file else ""
    authority = str(Path(ca).resolve()) if ca else ""
    urls = contexts.resolve(masters=masters, environ={}, ca=authority).masters
    entry = context_file.Context(masters=urls, token_file=token_path, ca=authority)
    known = context_file.load().adding(name, entry, use=use)
    context_file.save(known)
    if token_path and os.name == "posix" and Path(token_path).stat().st_mode & 0o044:
        session.warn(f"other users may read your token; to prevent that: chmod 600 {shlex.quote(token_path)}")
    current = known.current == name
    _show_changed(session, name, f"context {name} added" + (" and selected" if current else ""))


@context.command("use", examples=("depalmactl context use lab",))
@click.argument("name", type=normalised, metavar="NAME")
@click.pass_obj
def context_use(session: CliSession, name: str) -> None:
    """Make a context the current one."""
    from depalma.client.connecting import context_file

    context_file.save(context_file.load().using(name))
    _show_changed(session, name, f"context {name} is current")


@context.command("rm", examples=("depalmactl context rm lab",))
@click.argument("name", type=normalised, metavar="NAME")
@click.pass_obj
def context_rm(session: CliSession, name: str) -> None:
    """Remove a context.

    The cluster and the token file are not changed.
    """
    from depalma.client.connecting import context_file

    context_file.save(context_file.load().removing(name))
    _show_changed(session, name, f"context {name} removed")


@context.command("ls", examples=("depalmactl context ls", "depalmactl context ls -o json"))
@click.pass_obj
def context_ls(session: CliSession) -> None:
    """List the contexts."""
    show_rows(session, _rows(), _COLUMNS, key="name")


def _rows() -> list[dict[str, Any]]:
    """Returns a row for each saved context, sorted by name."""
    from depalma.client.connecting import context_file

    known = context_file.load()
    return [
        {
            "name": name,
            "current": name == known.current,
            "masters": list(entry.masters),
            "token_file": entry.token_file,
            "ca": entry.ca,
        }
        for name, entry in sorted(known.contexts.items())
    ]


def _show_changed(session: CliSession, name: str, text: str) -> None:
    """Reports a changed or removed context: its row for programs, or `text` for humans."""
    if session.structured:
        row = next((row for row in _rows() if row["name"] == name), {"name": name, "removed": True})
        show_value(session, row, [], key="name")
    else:
        session.narrate(text)
