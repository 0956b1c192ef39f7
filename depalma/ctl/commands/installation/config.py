"""`config`: the cluster file."""

from __future__ import annotations

from pathlib import Path

import click

from depalma.ctl.command import SubGroup
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession


@click.group("config", cls=SubGroup, examples=("depalmactl config check cluster.yaml",))
def config() -> None:
    """Work with the cluster file."""


@config.command("check", examples=("depalmactl config check cluster.yaml", "depalmactl config check cluster.yaml -q"))
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path), metavar="FILE")
@click.pass_obj
def config_check(session: CliSession, file: Path) -> None:
    """Check a cluster file.

    A wrong key or value, or an address that cannot work, is named, and the exit code is 1. No machine is contacted.
    """
    from depalma.ctl import config_mistakes

    checked = config_mistakes.checked(file)
    value = {
        "file": str(file),
        "ok": True,
        "cluster": checked.cluster,
        "masters": [master.id for master in checked.masters],
        "hosts": [host.name for host in checked.hosts],
    }
    if session.structured or session.output == "name":
        show_value(session, value, [], key="cluster")
    elif not session.quiet:
        masters, hosts = count(len(checked.masters), "master"), count(len(checked.hosts), "host")
        click.echo(f"{file}: good (cluster {checked.cluster}: {masters}, {hosts})")
