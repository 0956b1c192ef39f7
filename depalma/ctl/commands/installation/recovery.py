"""`master replace` and `cluster restore`: after the loss of some masters, or of all, over ssh."""

from __future__ import annotations

import dataclasses
import time
from pathlib import Path
from typing import Any

import click

from depalma.ctl.command import command
from depalma.ctl.commands.installation.after_restore import ABOVE, advise_on_hosts, list_closed
from depalma.ctl.commands.installation.cluster_machines import FILE, SSH_CONFIG, deployment_of, up
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count, duration, listed
from depalma.ctl.session import CliSession


@command(
    "replace",
    examples=(
        "depalmactl master replace m2 -f lab.yaml       # m2 has a new disk, or the file names m4 in its place",
        "depalmactl master replace m2 m5 -f lab.yaml    # two of five",
    ),
)
@click.argument("lost", nargs=-1, required=True, metavar="ID...")
@FILE
@SSH_CONFIG
@click.pass_obj
def replace(
    session: CliSession, /, lost: tuple[str, ...], file: Path, ssh_config: Path | None, no_autostart: bool, **rest: Any
) -> None:
    """Replace lost masters while the others keep working. No acknowledged write is lost.

    For another machine, first put it into the cluster file in place of the lost one, under a new id. With the file
    unchanged, the master starts empty where it was, and a damaged log is moved aside. This makes the certificate,
    installs and starts the master over ssh, and waits until it has caught up.
    """
    from depalma.deploy.masters.master_replacement import issue_certificates, replace_masters

    issue_certificates(file)
    with deployment_of(session, file, ssh_config, autostart=not no_autostart, **rest) as deployment:
        ids = replace_masters(deployment, lost, rest["wait_s"], session.narrate)
    show_value(session, {"masters": ids}, [("Masters", listed(ids))], key="masters")


@command(
    "restore",
    examples=(
        "depalmactl cluster restore /mnt/backup/depalma -f lab.yaml    # the newest sound backup in there",
        "depalmactl cluster restore lab.snap -f lab.yaml --revoke-tokens",
    ),
)
@click.argument("copy", type=click.Path(exists=True, path_type=Path), metavar="COPY")
@click.option(
    "-f", "--file", required=True, type=click.Path(dir_okay=False, path_type=Path), metavar="FILE",
    help="The cluster file, with any masters. If it is lost too, that of the backup is written there.",
)  # fmt: skip
@SSH_CONFIG
@click.option("--force", is_flag=True, help="Do it even if masters still run or have data. Their data is moved aside.")
@click.option(
    "--revoke-tokens", is_flag=True, help="Revoke all personal tokens, because the backup may have revoked ones."
)
@ABOVE
@click.pass_context
def restore(
    context: click.Context,
    /,
    copy: Path,
    file: Path,
    force: bool,
    revoke_tokens: bool,
    above: int,
    no_autostart: bool,
    **rest: Any,
) -> None:
    """Bring back a cluster of which only a backup is left, and start it on the machines of the cluster file.

    COPY is `settings.backup_dir`, a master's directory `backups`, one backup in them, or a file of `snapshot save`.
    Lost secrets are taken from it. What happened after it was saved is lost; tasks that had not ended by then run
    again.
    """

    from depalma.common import config
    from depalma.deploy.masters.cluster_restore import restore_cluster
    from depalma.master.backup.access import without_tokens
    from depalma.master.backup.choice import choose
    from depalma.master.backup.restoring import restore_cluster_file, restore_secrets

    session: CliSession = context.obj
    wanted = config.load(file) if file.exists() else None
    places = [Path(wanted.settings.backup_dir).expanduser()] if wanted and wanted.settings.backup_dir else []
    choice = choose(copy, wanted.cluster if wanted else "", session.warn, places)
    if choice.alternative:
        session.warn(choice.alternative)
    session.narrate(f"restoring {choice.path}, saved {duration(time.time() - choice.manifest.saved_at)} ago")
    choice = dataclasses.replace(choice, above=max(choice.above, above))
    if revoke_tokens:
        choice = dataclasses.replace(choice, access=without_tokens(choice.access))
    if not file.exists():
        restore_cluster_file(choice, file, session.narrate)
    restore_secrets(choice, file, session.narrate)
    with deployment_of(session, file, autostart=not no_autostart, **rest) as deployment:
        done = restore_cluster(deployment, choice, session.narrate, force=force)
    session.narrate(f"{count(done.requeued, 'task')} that ran will run again; new jobs begin with {done.next_job}")
    if missing := done.masters[0].blobs_missing:
        session.warn(f"the copy lacks {count(len(missing), 'blob')}; tasks that need one will fail and say so")
    list_closed(session, done.closed)
    advise_on_hosts(session, done.only_on_hosts)
    if users := [user.name for user in choice.access.people if user.tokens]:
        session.narrate(f"tokens are valid for {listed(users, limit=10)}; repeat revocations that the copy missed")
    context.invoke(up, file=file, no_autostart=no_autostart, **rest)


# Both subcommands install and start daemons, so they take these options of `cluster up` too.
for _option in up.params:
    if _option.name in ("wheelhouse", "offline", "python", "wait_s", "no_autostart"):
        replace.params.append(_option)
        restore.params.append(_option)
