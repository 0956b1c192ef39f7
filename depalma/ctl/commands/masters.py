"""`master ls` and `master recover` (changes while the masters run: master_changes.py)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import masters as master_routes
from depalma.ctl import failures
from depalma.ctl.command import SubGroup
from depalma.ctl.commands import master_changes, recovery
from depalma.ctl.commands.revoke import master_revoke
from depalma.ctl.render.output import Column, show_rows, show_value
from depalma.ctl.render.text_format import count, duration, listed
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.backup.master_directories import RecoverResult
    from depalma.client.routes.json_types import MasterViewJson
    from depalma.config import ClusterConfig

_COLUMNS: Sequence[Column[MasterViewJson]] = (
    Column("ID", lambda row: row["id"]),
    Column("ROLE", lambda row: row["role"]),
    Column("TERM", lambda row: row["term"], right=True),
    Column("COMMITTED", lambda row: row["commit_index"], right=True),
    Column("APPLIED", lambda row: row["applied_index"], right=True),
    Column("CONTACT", lambda row: duration(row["last_contact_s"]), right=True),
    Column("URL", lambda row: row["url"]),
    Column("VERSION", lambda row: row["version"]),
    Column("BACKUP", lambda row: duration((row["backup"] or {}).get("age_s")), right=True, wide=True),
    Column("COPY", lambda row: duration((row["backup"] or {}).get("copy_age_s")), right=True, wide=True),
    Column("STATE HASH", lambda row: row["state_hash"][:16], wide=True),
)


@click.group("master", cls=SubGroup, examples=("depalmactl master ls", "depalmactl master recover -f lab.yaml --id m1"))
def master() -> None:
    """Manage the masters. Each has a copy of the queue, and one is the leader."""


@master.command(
    "ls",
    examples=(
        "depalmactl master ls",
        "depalmactl master ls -o wide               # with the hash of the replicated state",
        "depalmactl master ls -o json | jq -r '.[] | select(.role == \"leader\").id'",
    ),
)
@click.pass_obj
def master_ls(session: CliSession) -> None:
    """List the masters, their roles, and how up to date they are."""
    show_rows(session, session.run(master_routes.masters(consistency="stale"))["masters"], _COLUMNS, key="id")


for _change in (master_changes.add, master_changes.set_, master_changes.remove, master_changes.transfer):
    master.add_command(_change)
master.add_command(master_revoke)
master.add_command(recovery.replace)

# ---------------------------------------------------------------- recover


@master.command(
    "recover",
    examples=(
        "depalmactl master recover -f lab.yaml --id m1            # says what would be done, changes nothing",
        "depalmactl master recover --force -f lab.yaml --id m1    # does it",
    ),
)
@click.option(
    "-f",
    "--file",
    required=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Read the masters of the recovered cluster from this cluster file.",
)
@click.option("--id", "master_id", required=True, metavar="ID", help="Use the disk of this master.")
@click.option("--force", is_flag=True, help="Confirm that writes which only the lost masters had may be dropped.")
@click.pass_obj
def recover_command(session: CliSession, file: Path, master_id: str, force: bool) -> None:
    """Rebuild the cluster from one master, after most disks are lost.

    Use this only if the other masters cannot come back. If their disks exist, start them instead.

    Stop all masters, and run this on the one with the longest log. Everything in that log is kept, and the numbers of
    the commands that may be lost are printed. The old state is saved beside the new one.
    """
    from depalma import config
    from depalma.backup.master_directories import examine, recover

    wanted = config.load(file)
    if master_id not in [known.id for known in wanted.masters]:
        raise failures.Failure(
            f"no master {master_id!r} in the cluster file; there are: {listed(known.id for known in wanted.masters)}",
            exit_code=failures.NOT_FOUND,
            code="unknown_master",
        )
    done = recover(wanted, master_id) if force else examine(wanted, master_id)
    show_value(session, _fields(done), _lines(done), key="id")
    if done.founded is None:
        raise failures.Failure(
            "nothing was changed; add --force if the other masters' disks are lost for good",
            exit_code=failures.REFUSED,
            code="needs_force",
        )
    _advise(session, wanted, file, done)


def _fields(done: RecoverResult) -> dict[str, Any]:
    """Returns the result of `master recover` as plain values for `-o json`."""
    from msgspec import to_builtins

    value: dict[str, Any] = to_builtins(done)
    return value


def _lines(done: RecoverResult) -> list[tuple[str, object]]:
    """Returns the lines that tell a human which log commands `master recover` keeps, and which may be lost."""
    unsure = f"; those after {done.committed_to} were perhaps never acknowledged"
    lines: list[tuple[str, object]] = [
        ("Master", f"{done.id} in {done.directory}"),
        ("Log", f"ends with entry {done.last_entry}; term {done.term}"),
        ("Kept", f"commands 1 to {done.kept_to}{unsure if done.kept_to > done.committed_to else ''}"),
        ("Lost", f"commands from {done.lost_from} on, if any were acknowledged"),
    ]
    if done.founded is not None:
        lines += [
            ("Begins", f"at entry {done.founded.index} of term {done.founded.term}"),
            ("Run again", count(done.founded.requeued, "task")),
            ("New jobs", f"begin with {done.founded.next_job}"),
            ("Moved aside", done.founded.masters[0].moved_aside),
            ("Saved", done.saved),
        ]
    return lines


def _advise(session: CliSession, wanted: ClusterConfig, file: Path, done: RecoverResult) -> None:
    """Prints the next step after a recovery: the other masters must be restored from the same saved state."""
    others = [known.id for known in wanted.masters if known.id != done.id]
    if not others:
        session.narrate(f"start {done.id}, then the agents")
        return
    session.narrate(
        f"before any master starts, give {listed(others)} the same beginning, each on its machine: "
        f"depalmactl snapshot restore {done.saved} -f {file} --id {others[0]}"
    )
