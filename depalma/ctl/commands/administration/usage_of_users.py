"""`usage --users`: who uses the cluster now, what each user stores on its disks, and how to free that."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from depalma.client.routes import scheduling_policy as policy_routes
from depalma.client.routes import storage as storage_routes
from depalma.ctl.render.output import Column, is_read_at_terminal, show_rows
from depalma.ctl.render.text_format import clean, duration, size
from depalma.ctl.session import CliSession
from depalma.model.data.storage import StoredItem

if TYPE_CHECKING:
    from depalma.client.routes.json_types import OldJobJson, ShareViewJson, StorageViewJson, UserStorageJson

    class UserRow(ShareViewJson, UserStorageJson):
        """A user's share of the hosts, and what the user stores."""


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

#: The share of a user who only stores data. The scheduler forgets users who have been idle for long, but their data
#: stays.
_IDLE: UserRow = {"weight": 1.0, "usage_s": 0.0, "slots": 0.0, "tasks": 0, "waiting": 0}
# Merging this into a share adds no key, but lets mypy accept the share as a `UserRow`.
_NOTHING_STORED: UserStorageJson = {}
_STORAGE_COLUMNS: Sequence[Column[UserRow]] = (
    Column("STORED", lambda row: size(row.get("stored_bytes")), right=True),
    Column("QUOTA", lambda row: size(row.get("quota_bytes")), right=True, optional=True),
)


def show_users(session: CliSession) -> None:
    """Prints a row for each user, with what runs, waits and is stored."""
    rows = _with_storage(session, session.run(policy_routes.policy())["users"])
    columns = _USERS_AT_TERMINAL if is_read_at_terminal(session) else _USERS
    show_rows(session, rows, (*columns, *_STORAGE_COLUMNS), key="user")
    _tell_largest(session, rows)


def _with_storage(session: CliSession, shares: Sequence[ShareViewJson]) -> list[UserRow]:
    """Merges the users' shares with what each user stores, sorted by name."""
    rows: dict[str, UserRow] = {share["user"]: {**share, **_NOTHING_STORED} for share in shares}
    for stored in _storage(session)["users"]:
        rows[stored["user"]] = {**rows.get(stored["user"], _IDLE), **stored}
    return [rows[user] for user in sorted(rows)]


def _tell_largest(session: CliSession, rows: Sequence[UserRow]) -> None:
    """Prints how much each user stores, and the user's largest items with the subcommands that free them."""
    if session.structured:
        return
    for row in sorted((row for row in rows if "largest" in row), key=lambda row: -row["stored_bytes"]):
        parts = [f"{size(row['stored_bytes'])} in the store"]
        if row.get("old_bytes"):
            parts.append(f"{size(row['old_bytes'])} of old results that count towards no quota")
        if row["left_bytes"]:
            parts.append(f"{size(row['left_bytes'])} that tasks have left on hosts")
        if row["home_bytes"]:
            parts.append(f"{size(row['home_bytes'])} in homes on hosts")
        session.narrate("\n" + clean(f"{row['user'] or 'the shared token'}: {', '.join(parts)}"))
        for item in msgspec.convert(row["largest"], list[StoredItem]):
            session.narrate(f"  {clean(item.described())}")
        if row.get("next_to_go"):
            session.narrate(f"  {next_to_go_text(row['next_to_go'])}")


def tell_next_to_go(session: CliSession) -> None:
    """Names the jobs whose results are deleted first when the store needs room."""
    if not session.structured and (jobs := _storage(session)["next_to_go"]):
        session.narrate(next_to_go_text(jobs))


def next_to_go_text(jobs: Sequence[OldJobJson]) -> str:
    """Returns a sentence that names the jobs whose results are evicted next, and says how to keep one."""
    named = [f"job {job['id']} ({', '.join(filter(None, [job['name'], size(job['size_bytes'])]))})" for job in jobs]
    return clean(
        f"next to be deleted when room is needed: {', '.join(named)}; save one with: depalmactl set JOB --keep"
    )


def _storage(session: CliSession) -> StorageViewJson:
    return session.run(storage_routes.storage())
