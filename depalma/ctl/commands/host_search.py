"""`host search`: finds hosts by words and filters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import hosts as host_routes
from depalma.ctl.command import command
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import Column, show_rows
from depalma.ctl.render.text_format import count, listed
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostRowJson

_COLUMNS: Sequence[Column[HostRowJson]] = (
    Column("NAME", lambda host: host["name"]),
    Column("STATE", lambda host: host["state"]),
    Column("SLOTS", lambda host: f"{host['running']}/{host['slots']}", right=True),
    Column("CPU", lambda host: f"{host['cpu_percent']}%", right=True),
    Column("MEMORY", lambda host: f"{host['memory_percent']}%", right=True),
    Column("GROUPS", lambda host: listed(host["groups"]), cut=True),
    Column("USER", lambda host: host["person"]),
    Column("REASON", lambda host: host["reason"], cut=True),
)


@command("search", examples=("depalmactl host search --state lost,down", "depalmactl host search disk=ssd --sort -cpu"))
@click.option("--state", metavar="STATES", help="List only hosts in these states, separated by commas.")
@click.option("--group", metavar="GROUP", help="List only the hosts of this group.")
@click.option("--person", metavar="NAME", help="List only the workstations of this user.")
@click.option(
    "--sort", metavar="KEY", help="Sort by name, state, slots, running, cpu or memory. A minus reverses the order."
)
@click.option("--limit", type=Whole(1, 1_000), default=1_000, show_default=True, metavar="N", help="List at most N.")
@click.argument("words", nargs=-1, metavar="[WORD]...")
@click.pass_obj
def host_search(session: CliSession, /, words: tuple[str, ...], **filters: Any) -> None:
    """Find hosts by words in their name, user, groups or labels."""
    found = session.run(host_routes.search(" ".join(words), filters))
    show_rows(session, found["hosts"], _COLUMNS, key="name")
    if found["total"] > len(found["hosts"]):
        session.warn(f"these are the first {len(found['hosts']):,} of {count(found['total'], 'host')}")
