"""`master add`, `set`, `remove` and `transfer`: changes of the masters while the cluster runs."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from depalma.client.routes import masters as master_routes
from depalma.ctl.command import command
from depalma.ctl.option_values import DURATION
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import listed
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall


@command(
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
        from depalma.config import load

        known = load(file).master(master_id)
        host, port, raft_port = known.host, port or known.port, raft_port or known.raft_port
    assert host is not None
    if sys.stderr.isatty():
        session.narrate(f"waiting for {master_id} to catch up …")
    ports = {"port": port or 7070, "raft_port": raft_port or 7071}
    _do(session, master_routes.add(master_id, host, **ports, timeout_s=wait_s))


@command(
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


@command("remove", examples=("depalmactl master remove m2                       # also when m2 is dead, or leads",))
@click.argument("master_id", metavar="ID")
@click.pass_obj
def remove(session: CliSession, master_id: str) -> None:
    """Remove a master from the cluster.

    If it is the leader, another master takes over first. It then stops and does not rejoin. You can delete its
    directory.
    """
    _do(session, master_routes.remove(master_id))


@command("transfer", examples=("depalmactl master transfer m2",))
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
