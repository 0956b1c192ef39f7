"""`master`: lists the masters, changes them while the cluster runs, and recovers them when it does not."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import masters as master_routes
from depalma.ctl import failures
from depalma.ctl.command import SubGroup
from depalma.ctl.commands.installation import recovery
from depalma.ctl.commands.installation.after_restore import list_closed
from depalma.ctl.commands.installation.revoke import master_revoke
from depalma.ctl.option_values import DURATION
from depalma.ctl.render.output import Column, show_rows, show_value
from depalma.ctl.render.text_format import count, duration, listed
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import MasterViewJson
    from depalma.common.config import ClusterConfig
    from depalma.master.backup.master_directories import RecoverResult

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
    from depalma.common import config
    from depalma.master.backup.master_directories import examine, recover
    from depalma.master.backup.used_numbers import note_restore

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
    note_restore(config.secrets_folder(file, wanted), [master_id], done.founded.next_job, session.warn)
    list_closed(session, done.founded.closed)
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


@master.command(
    "add",
    examples=(
        "depalma-master --config lab.yaml --id m4 --join            # first, on its machine: it waits to be added",
        "depalmactl master add m4 -f lab.yaml                       # where it is stands in the cluster file",
        "depalmactl master add m4 --host 10.0.0.4 --raft-port 7171",
    ),
)
@click.argument("master_id", metavar="ID")
@click.option("-f", "--file", type=click.Path(exists=True, dir_okay=False, path_type=Path), metavar="FILE",
              help="Take address and ports from this cluster file.")  # fmt: skip
@click.option("--host", metavar="HOST", help="The other masters reach it at this name or address.")
@click.option("--port", type=int, metavar="PORT", help="Its API listens on this port (default: 7070).")
@click.option(
    "--raft-port", type=int, metavar="PORT", help="It listens for other masters on this port (default: 7071)."
)
@click.option("--wait", "wait_s", type=DURATION, default="60s", metavar="TIME", show_default=True,
              help="Give it this long to catch up. If it takes longer, nothing is changed.")  # fmt: skip
@click.pass_obj
def add(
    session: CliSession,
    master_id: str,
    file: Path | None,
    host: str | None,
    port: int | None,
    raft_port: int | None,
    wait_s: float,
) -> None:
    """Add a master to the cluster.

    First start it with `--join`. It receives the whole state before it may vote, and the cluster keeps working
    meanwhile. Add one master at a time. An odd number is best: four masters survive no more failures than three.
    """
    if (file is None) == (host is None):
        raise click.UsageError("give its address with -f FILE, or with --host (and --port, --raft-port)")
    if file is not None:
        from depalma.common.config import load

        known = load(file).master(master_id)
        host, port, raft_port = known.host, port or known.port, raft_port or known.raft_port
    assert host is not None
    if sys.stderr.isatty():
        session.narrate(f"waiting for {master_id} to catch up …")
    ports = {"port": port or 7070, "raft_port": raft_port or 7071}
    _do(session, master_routes.add(master_id, host, **ports, timeout_s=wait_s))


@master.command(
    "set", examples=("depalmactl master set m2 --host 10.0.0.12       # then start it there, in its moved directory",)
)
@click.argument("master_id", metavar="ID")
@click.option("--host", metavar="HOST", help="Set its name or address.")
@click.option("--port", type=int, metavar="PORT", help="Set the port of its API.")
@click.option("--raft-port", type=int, metavar="PORT", help="Set its port for the other masters.")
@click.pass_obj
def set_(session: CliSession, master_id: str, host: str | None, port: int | None, raft_port: int | None) -> None:
    """Tell the cluster that a master has a new address."""
    if host is None and port is None and raft_port is None:
        raise click.UsageError("nothing to change: give --host, --port or --raft-port")
    _do(session, master_routes.move(master_id, host, port, raft_port))


@master.command(
    "remove", examples=("depalmactl master remove m2                       # also when m2 is dead, or leads",)
)
@click.argument("master_id", metavar="ID")
@click.pass_obj
def remove(session: CliSession, master_id: str) -> None:
    """Remove a master from the cluster.

    If it is the leader, another master takes over first. It then stops and does not rejoin. You can delete its
    directory.
    """
    _do(session, master_routes.remove(master_id))


@master.command("transfer", examples=("depalmactl master transfer m2",))
@click.argument("master_id", metavar="ID")
@click.pass_obj
def transfer(session: CliSession, master_id: str) -> None:
    """Make a master the leader.

    No request is lost, but writes wait for a few milliseconds.
    """
    session.run(master_routes.transfer(master_id))
    show_value(session, {"leader": master_id}, [("Leader", master_id)], key="leader")


def _do(session: CliSession, call: ApiCall[object]) -> None:
    """Runs a change of the masters, prints the resulting members, and advises against an even number of them."""
    session.run(call)
    ids = [master["id"] for master in session.run(master_routes.masters())["masters"]]
    show_value(session, {"masters": ids}, [("Masters", listed(ids))], key="masters")
    if len(ids) % 2 == 0:
        session.narrate(f"{len(ids)} masters survive no more failures than {len(ids) - 1}: add or remove one")
