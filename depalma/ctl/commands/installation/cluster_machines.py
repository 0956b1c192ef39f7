"""`cluster up`, `down`, `status`: a cluster of several machines over ssh."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from depalma.common.security.certificates import CA_FILE
from depalma.ctl.command import command
from depalma.ctl.failures import FAILED
from depalma.ctl.option_values import Seconds
from depalma.ctl.render.output import Column, Row, show_rows
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.deploy.cluster import Deployment, MachineOutcome


FILE = click.option(
    "-f",
    "--file",
    required=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Read this cluster file.",
)
SSH_CONFIG = click.option(
    "-F",
    "--ssh-config",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Use this ssh configuration file instead of your own.",
)
_COLUMNS: Sequence[Column[Row]] = (
    Column("MACHINE", lambda row: row["machine"]),
    Column("STATE", lambda row: row["state"]),
    Column("DAEMONS", lambda row: _daemons(row)),
    Column("RELEASE", lambda row: row["version"], wide=True),
    Column("AT BOOT", lambda row: ", ".join(sorted({d["autostart"] or "no" for d in row["daemons"]})), wide=True),
    Column("REASON", lambda row: row["reason"]),
)


@command(
    "up",
    examples=(
        "depalmactl cluster up -f lab.yaml",
        "depalmactl cluster up -f lab.yaml --dry-run             # says what would be done",
        "depalmactl cluster up -f lab.yaml --wheelhouse wheels/  # dependencies from here, not from an index",
        "depalmactl cluster up -f lab.yaml --drain 12h           # an upgrade that waits for long functions",
    ),
)
@FILE
@SSH_CONFIG
@click.option("--dry-run", is_flag=True, help="Check every machine and print what would be done; change nothing.")
@click.option(
    "--wheelhouse",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar="DIR",
    help="Take all dependencies from the wheels in this directory, for machines without a package index.",
)
@click.option("--offline", is_flag=True, help="Send all dependencies from here; no machine uses a package index.")
@click.option("--python", default="", metavar="PATH", help="Run the machines with this Python (3.14 or newer).")
@click.option(
    "--wait", "wait_s", type=Seconds(min=0), default=60.0, metavar="S", show_default=True,
    help="Wait this many seconds for masters and agents to join.",
)  # fmt: skip
@click.option(
    "--drain", "drain_s", type=Seconds(min=0), default=300.0, metavar="S", show_default=True,
    help="In an upgrade, wait this many seconds for the tasks of each host. A host that is still busy is not upgraded.",
)  # fmt: skip
@click.option("--move-tasks", is_flag=True, help="Stop the tasks that still run after --drain. They will run again.")
@click.option("--no-autostart", is_flag=True, help="Do not start the daemons when their machines boot.")
@click.pass_obj
def up(
    session: CliSession, /, file: Path, ssh_config: Path | None, dry_run: bool, no_autostart: bool, **settings: Any
) -> None:
    """Install this release on all machines, and start the cluster.

    `ssh MACHINE` must work for each machine in the cluster file. Only masters and agents that have changed are
    restarted, and masters one at a time. If a machine fails, the others continue, and the exit code is 1.

    With a new release this is an upgrade, through which tasks go on. It first opens a copy of a master's data and saves
    a backup. Then it replaces the masters, with a pause of a few seconds, and each agent when its functions have ended.
    """
    from depalma.ctl.config_mistakes import check_units

    check_units(file)
    with deployment_of(session, file, ssh_config, autostart=not no_autostart, **settings) as deployment:
        outcomes = deployment.plan() if dry_run else deployment.up()
        show_machines(session, outcomes, install="install" if dry_run else "installed")
        for name in deployment.without_address():
            session.narrate(f"host {name} has no address in {file}: its agent has to be started there")
        if dry_run:
            changes = any(outcome.changed for outcome in outcomes)
            _sum_up(session, outcomes, "this would be done" if changes else "nothing would be changed")
        else:
            if problem := deployment.cluster_problem:
                session.warn(problem)
            changed = any(outcome.changed for outcome in outcomes)
            _sum_up(session, outcomes, "changed" if changed else "nothing had to be changed")
            if any(r.role == "master" and r.did == "started" for o in outcomes for r in o.reports) and not problem:
                config, secrets = deployment.config, deployment.secrets
                urls = ",".join(map(config.url, config.masters))
                ca = f" --ca {secrets / CA_FILE}" if config.scheme == "https" else ""
                words = f"{config.cluster} {urls} --token-file {secrets / 'token'}{ca}"
                session.narrate(f"to use it: depalmactl context add {words}")
        _end(outcomes, bool(deployment.cluster_problem))


@command(
    "down",
    examples=(
        "depalmactl cluster down -f lab.yaml",
        "depalmactl cluster down -f lab.yaml --patience 5        # SIGKILL for what has not ended after 5 s",
    ),
)
@FILE
@SSH_CONFIG
@click.option(
    "--patience", "patience_s", type=Seconds(min=0), default=30.0, metavar="S", show_default=True,
    help="Give each daemon this many seconds to stop before it is killed.",
)  # fmt: skip
@click.pass_obj
def down(session: CliSession, file: Path, ssh_config: Path | None, patience_s: float) -> None:
    """Stop all agents and masters.

    Running tasks are stopped too, and so are daemons that the cluster file does not list. The masters keep their data,
    and `cluster up` starts them again.
    """
    with deployment_of(session, file, ssh_config, patience_s=patience_s) as deployment:
        outcomes = deployment.down()
        show_machines(session, outcomes)
        _sum_up(session, outcomes, "stopped" if any(o.changed for o in outcomes) else "nothing ran")
        _end(outcomes)


@command("status", examples=("depalmactl cluster status -f lab.yaml", "depalmactl cluster status -f lab.yaml -o json"))
@FILE
@SSH_CONFIG
@click.pass_obj
def status(session: CliSession, file: Path, ssh_config: Path | None) -> None:
    """Show which masters and agents are running.

    This asks the machines over ssh. It asks the masters about hosts that are not in the cluster file. The exit code is
    1 if anything in the file is not running.
    """
    with deployment_of(session, file, ssh_config) as deployment:
        outcomes = deployment.status()
        show_machines(session, outcomes)
        _sum_up(session, outcomes, "")
        _end(outcomes)


@contextmanager
def deployment_of(session: CliSession, file: Path, ssh_config: Path | None, **settings: Any) -> Iterator[Deployment]:
    """Yields the `Deployment` of a cluster file, and closes its ssh connections. `settings` are fields of `Options`."""
    from depalma.deploy.cluster import Deployment, Options

    words = ("-F", str(ssh_config.absolute())) if ssh_config else ()
    with Deployment(file, Options(ssh=words, **settings), session.narrate) as deployment:
        yield deployment


def show_machines(session: CliSession, outcomes: list[MachineOutcome], *, install: str = "installed") -> None:
    """Prints a row for each machine. `install` is the word for a machine on which the release is newly installed."""
    show_rows(session, [_row(outcome, install) for outcome in outcomes], _COLUMNS, key="machine")


def _row(outcome: MachineOutcome, install: str) -> dict[str, Any]:
    """Returns a machine's outcome as the row that the table shows and `-o json` prints."""
    daemons = [
        {
            "role": report.role,
            "id": report.id,
            "running": report.running,
            "pid": report.pid or None,
            "action": report.did or None,
            "out_of_date": "restart" if report.other_release else (report.asked_for and report.differs) or None,
            "in_file": report.asked_for,
            "problem": report.problem or None,
            "autostart": report.autostart or None,
        }
        for report in outcome.reports
    ]
    reasons = [f"{r.id}: {r.problem or r.note}" for r in outcome.reports if r.problem or r.note]
    reasons = [outcome.problem, *reasons, outcome.note]
    return {
        "machine": outcome.machine,
        "state": "failed" if outcome.failed else "ok",
        "release": install if outcome.installed else None,
        "version": outcome.version,
        "daemons": daemons,
        "reason": "; ".join(filter(None, reasons)),
    }


def _daemons(row: Row) -> str:
    """Returns the DAEMONS cell of a machine's row, such as `installed, m1 started, h1 running`."""
    parts = [row["release"]] if row["release"] else []
    for daemon in row["daemons"]:
        word = daemon["action"] or ("running" if daemon["running"] else "stopped")
        note = "" if daemon["in_file"] else " (not in the file)"
        if daemon["out_of_date"] == "restart" and word == "running":
            note += " (out of date)"
        parts.append(f"{daemon['id']} {word}{note}")
    return ", ".join(parts)


def _sum_up(session: CliSession, outcomes: list[MachineOutcome], what: str) -> None:
    """Prints one line with the number of machines, those that failed, and `what` was done."""
    failed = [outcome.machine for outcome in outcomes if outcome.failed]
    count = f"{len(outcomes)} machine{'' if len(outcomes) == 1 else 's'}"
    parts = [count, f"{len(failed)} failed: {', '.join(failed)}" if failed else "none failed", what]
    session.narrate("; ".join(filter(None, parts)))


def _end(outcomes: list[MachineOutcome], problem: bool = False) -> None:
    """Exits with code 1 if a machine has failed, or if the cluster as a whole has a `problem`."""
    if problem or any(outcome.failed for outcome in outcomes):
        raise click.exceptions.Exit(FAILED)
