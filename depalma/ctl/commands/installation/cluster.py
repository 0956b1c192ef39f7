"""`cluster init`: the secrets of a cluster of several machines (`up`, `down` and `status`: cluster_machines.py)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from depalma.ctl.command import SubGroup
from depalma.ctl.commands.installation import cluster_machines, recovery
from depalma.ctl.commands.installation.revoke import rotate
from depalma.ctl.render.output import Column, Row, show_rows
from depalma.ctl.render.text_format import moment
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.common.security.secret_files import FileChange

_COLUMNS: Sequence[Column[Row]] = (
    Column("FILE", lambda row: row["file"]),
    Column("ACTION", lambda row: row["action"]),
    Column("EXPIRES", lambda row: moment(row["expires_at"])),
)


@click.group(
    "cluster", cls=SubGroup, examples=("depalmactl cluster init -f lab.yaml", "depalmactl cluster up -f lab.yaml")
)
def cluster() -> None:
    """Install, start, upgrade and stop a cluster of several machines over ssh."""


for _command in (cluster_machines.up, cluster_machines.down, cluster_machines.status, recovery.restore):
    cluster.add_command(_command)
cluster.add_command(rotate)


@cluster.command(
    "init",
    examples=(
        "depalmactl cluster init -f lab.yaml                    # makes what is missing, keeps what is there",
        "depalmactl cluster init -f lab.yaml --renew            # new certificates for all masters",
        "depalmactl cluster init -f lab.yaml --new-ca           # replaces the CA, step 1 of 3; then --renew",
        "depalmactl cluster init -f lab.yaml --drop-old-ca      # step 3",
    ),
)
@click.option(
    "-f",
    "--file",
    required=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Read this cluster file.",
)
@click.option("--renew", is_flag=True, help="Give every master a new certificate and key.")
@click.option("--new-ca", is_flag=True, help="Make a new CA; the old one stays trusted until --drop-old-ca.")
@click.option("--drop-old-ca", is_flag=True, help="Trust the newest CA only.")
@click.pass_obj
def init(session: CliSession, file: Path, renew: bool, new_ca: bool, drop_old_ca: bool) -> None:
    """Create the tokens and certificates of a new cluster.

    They are written to the directory that the cluster file names. Existing files are replaced only if an option asks
    for that. Running masters notice new certificates within seconds, and use them for new connections.
    """
    if renew + new_ca + drop_old_ca > 1:
        raise click.UsageError("--renew, --new-ca and --drop-old-ca are separate steps; give one of them")
    from depalma.common import config
    from depalma.common.security import secret_files
    from depalma.ctl import config_mistakes

    wanted = config.load(file)
    directory = config.secrets_folder(file, wanted)
    if not directory.exists():  # No cluster runs with this file yet.
        config_mistakes.checked(file)
    addresses = {master.id: master.host for master in wanted.masters}
    ids = list(addresses)
    if new_ca:
        steps = secret_files.add_new_ca(directory, wanted.cluster)
    elif drop_old_ca:
        steps = secret_files.drop_old_cas(directory, wanted.cluster, ids)
    elif renew:
        steps = secret_files.renew(directory, wanted.cluster, ids, addresses)
    else:
        # A cluster that spans machines uses TLS on its API from the start, unless the cluster file says otherwise.
        networked = not all(_is_loopback(address) for address in addresses.values())
        steps = secret_files.prepare(directory, wanted.cluster, ids, addresses=addresses, api_tls=networked)
    secret_files.sync(directory)
    _tell(session, directory, steps)
    speaks_tls = config.load(file).scheme == "https"
    _advise(session, file, made=any(step.action == "made" for step in steps), new_ca=new_ca, speaks_tls=speaks_tls)


def _is_loopback(address: str) -> bool:
    return address in ("localhost", "::1") or address.startswith("127.")


def _tell(session: CliSession, directory: Path, steps: list[FileChange]) -> None:
    """Prints what was done with each file of secrets, and warns of those that have a problem."""
    session.narrate(f"{directory}:")
    rows: list[dict[str, Any]] = [
        {"file": step.file, "action": step.action, "expires_at": step.expires_at} for step in steps
    ]
    show_rows(session, rows, _COLUMNS, key="file")
    for step in steps:
        if step.problem:
            session.warn(f"{step.file} {step.problem}; give the masters new certificates with --renew")


def _advise(session: CliSession, file: Path, *, made: bool, new_ca: bool, speaks_tls: bool) -> None:
    """Prints the remaining steps of replacing the CA, or else which of the new files each machine needs."""
    if new_ca:
        session.narrate("Next, when every master has the new ca.crt:")
        session.narrate(f"  depalmactl cluster init -f {file} --renew")
        session.narrate(f"  depalmactl cluster init -f {file} --drop-old-ca      # when every master has its new file")
    elif made:
        session.narrate("A master needs token, agent.token, raft.secret, ca.crt, hosts.*, and its own master-ID.pem;")
        more = " and ca.crt, which every user needs too" if speaks_tls else ""
        session.narrate(f"a host needs agent.token{more}. Keep ca.key where no master can read it.")
