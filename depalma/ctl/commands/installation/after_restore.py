"""What the subcommands that restore share, and what `doctor` says about the data that hosts have from before one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from depalma.ctl.commands.diagnosis.doctor_finding import Finding
from depalma.ctl.option_values import Whole
from depalma.ctl.render.text_format import clean, count, listed, moment, size
from depalma.ctl.session import CliSession
from depalma.model.data.checkpoints import HOLD_DAYS

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HeldDataJson
    from depalma.master.backup.access import Closed

#: Higher job ids would be taken for those of Slurm's array tasks.
ABOVE = click.option(
    "--above", type=Whole(0, 900_000_000), default=0, metavar="JOB",
    help="Number new jobs above this one, which the cluster may have used after the backup.",
)  # fmt: skip
_MOST_NAMED = 10
_ROOM_ADVICE = "; no command frees held blobs, so remove other data, or raise master_data_bytes or host_data_bytes"


def list_closed(session: CliSession, closed: Sequence[Closed]) -> None:
    """Tells the user what a restore has closed, and to whom it was open."""
    groups: dict[tuple[str, str, str], list[str]] = {}
    for each in closed:
        given = (f"--{flag} {','.join(who)}" for flag, who in (("readers", each.readers), ("share", each.share)) if who)
        groups.setdefault((each.kind, each.user, " ".join(given)), []).append(each.name)
    if groups:
        session.warn(
            "these are closed to other users now, since their owners may have closed them after they were saved; "
            "`set`, `data set` and a new `cron add` open them again"
        )
    for (kind, user, options), names in groups.items():
        session.warn(clean(f"{kind} {' '.join(names)}{f' of {user}' if user else ''} had {options}"))


def advise_on_hosts(session: CliSession, only_on_hosts: Sequence[str]) -> None:
    """Tells the user what a restore means for the hosts and their data.

    `only_on_hosts` names the data sets and jobs whose data is not restored.
    """
    if only_on_hosts:
        session.warn(
            f"the data of {listed(only_on_hosts, limit=_MOST_NAMED)} is not restored, because the backup lacks it or "
            "the master's disk has no room for it; it was only on hosts, and is lost unless one of them still has it"
        )
    session.narrate(
        "tasks go on from the newest checkpoints that are found on hosts; other data that is newer than the backup "
        f"is held there for {HOLD_DAYS} days, and `depalmactl doctor` shows it"
    )
    session.narrate("hosts that were added after the backup, and are not in the cluster file, have to be added again")


def hold_findings(held: HeldDataJson | None, *, lacks_room: bool) -> Iterator[Finding]:
    """Yields findings about the data that is kept from deletion for some days after a restore.

    That data may be newer than the backup. `lacks_room` says that tasks wait for room in the store, which makes the
    held data worth a warning.
    """
    if held is None:
        return
    until = f"until {moment(held['until'])}" if held["until"] else f"for {HOLD_DAYS} days after the first host is back"
    amount = f"{count(held['blobs'], 'blob')} ({size(held['size_bytes'])})"
    about_room = _ROOM_ADVICE if lacks_room else ""
    if held["is_of_former_cluster"]:
        text = (
            f"hosts hold {amount} that seem to be of a former cluster, {until} unless new work evicts them; "
            "if the masters have lost their state and begun empty, submit nothing, and restore a backup with --force"
        )
        yield Finding("warn", "restore", text + about_room)
    elif held["blobs"]:
        text = f"masters and hosts hold at least {amount} that the restored state does not name, {until}"
        yield Finding("warn" if lacks_room else "ok", "restore", text + about_room)
    if absent := listed(held["absent_hosts"], limit=_MOST_NAMED):
        yield Finding("warn", "restore", f"newer checkpoints may be on {absent}; they are looked for {until}")
    for each in sorted(held["checkpoints"], key=lambda each: not each["is_missing"])[:_MOST_NAMED]:
        about = listed(filter(None, (each["name"], each["user"], size(each["size_bytes"]))))
        what = f"version {each['version']} of the former task {each['job']}.{each['task']} ({about})"
        how = f": GET /v1/blobs/{each['digest']}" if each["digest"] else ""
        where = "it is on no connected machine" if each["is_missing"] else f"an administrator can fetch it {until}{how}"
        yield Finding("warn", "restore", clean(f"no task goes on from {what}; {where}"))
    if len(held["checkpoints"]) > _MOST_NAMED:
        yield Finding("warn", "restore", "more checkpoints are held; the web UI lists them")
