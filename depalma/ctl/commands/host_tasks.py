"""`host tasks`: the tasks on one host, and their users."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from depalma.client.routes import hosts as host_routes
from depalma.ctl.command import command
from depalma.ctl.render.output import Column, show_rows
from depalma.ctl.render.text_format import ago, count, size
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostTaskJson

_COLUMNS: Sequence[Column[HostTaskJson]] = (
    Column("TASK", lambda task: task["id"]),
    Column("STATE", lambda task: task["state"]),
    Column("NAME", lambda task: task["name"], cut=True),
    Column("USER", lambda task: task["user"]),
    Column("STARTED", lambda task: ago(task["started_at"])),
    Column("CPUS", lambda task: f"{task['cpus']:g}", right=True),
    Column("MEMORY", lambda task: size(task["memory_bytes"] or None), right=True),
)


@command("tasks", examples=("depalmactl host tasks ws17",))
@click.argument("name", metavar="HOST")
@click.pass_obj
def host_tasks(session: CliSession, name: str) -> None:
    """List the tasks on a host, with their users and requests."""
    found = session.run(host_routes.tasks_on(name))
    show_rows(session, found["tasks"], _COLUMNS, key="id")
    if found["total"] > len(found["tasks"]):
        session.warn(f"these are the first {len(found['tasks'])} of {count(found['total'], 'task')}")
