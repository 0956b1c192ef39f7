"""`usage --users`: who uses the cluster and its disks now."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from depalma.client.routes import scheduling_policy as policy_routes
from depalma.ctl.commands.stored_bytes import STORAGE_COLUMNS, tell_largest, with_storage
from depalma.ctl.render.output import Column, is_read_at_terminal, show_rows
from depalma.ctl.render.text_format import duration
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.ctl.commands.stored_bytes import UserRow

#: USAGE is in slot seconds, and older use counts less.
_USERS: Sequence[Column[UserRow]] = (
    Column("USER", lambda row: row["user"] or "-"),
    Column("WEIGHT", lambda row: f"{row['weight']:g}", right=True),
    Column("USAGE", lambda row: f"{row['usage_s']:.0f}", right=True),
    Column("SLOTS", lambda row: f"{row['slots']:g}", right=True),
    Column("TASKS", lambda row: row["tasks"], right=True),
    Column("WAITING", lambda row: row["waiting"], right=True),
)
_USERS_AT_TERMINAL: Sequence[Column[UserRow]] = (
    Column("USER", lambda row: row["user"]),
    Column("CPUS NOW", lambda row: f"{row['slots']:g}", right=True),
    Column("RUNNING TASKS", lambda row: row["tasks"], right=True),
    Column("WAITING JOBS", lambda row: row["waiting"], right=True),
    Column("RECENT USE", lambda row: duration(row["usage_s"]), right=True),
    Column("WEIGHT", lambda row: f"{row['weight']:g}", right=True),
)


def show_users(session: CliSession) -> None:
    """Prints a row for each user, with what runs, waits and is stored."""
    rows = with_storage(session, session.run(policy_routes.policy())["users"])
    columns = _USERS_AT_TERMINAL if is_read_at_terminal(session) else _USERS
    show_rows(session, rows, (*columns, *STORAGE_COLUMNS), key="user")
    tell_largest(session, rows)
