"""`selftest`: its options, and the order of its checks."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from depalma.client.routes import hosts as host_routes
from depalma.ctl.command import command
from depalma.ctl.failures import FAILED, Failure
from depalma.ctl.interruptions import signals_raise
from depalma.ctl.option_values import Seconds
from depalma.ctl.render.output import Column, Row, show_rows
from depalma.ctl.session import CliSession
from depalma.errors import DepalmaError

if TYPE_CHECKING:
    from depalma.common.config import ClusterConfig
    from depalma.ctl.selftest.context import Selftest
    from depalma.ctl.selftest.daemons import Daemons

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_COLUMNS: Sequence[Column[Row]] = (
    Column("STATE", lambda row: row["status"]),
    Column("CHECK", lambda row: row["check"]),
    Column("DETAIL", lambda row: row["detail"]),
)


@command(
    "selftest",
    examples=("depalmactl selftest", "depalmactl selftest -f lab.yaml --end-leader --end-agent h3"),
)
@click.option("--end-leader", is_flag=True, help="Kill the leader. This needs three or more healthy masters.")
@click.option("--end-agent", metavar="HOST", help="Kill the agent of this host, if it runs no other work.")
@click.option("-f", "--file", type=_FILE, metavar="FILE", help="Test the cluster of this file, and kill over ssh.")
@click.option(
    "-F", "--ssh-config", type=_FILE, metavar="FILE", help="Use this ssh configuration file instead of your own."
)
@click.option(
    "--wait", "wait_s", type=Seconds(min=1), default=60.0, metavar="S", show_default=True,
    help="Give each step this many seconds.",
)  # fmt: skip
@click.pass_obj
def selftest(
    session: CliSession,
    end_leader: bool,
    end_agent: str | None,
    file: Path | None,
    ssh_config: Path | None,
    wait_s: float,
) -> None:
    """Test this cluster with real jobs, and print the measurements.

    It runs short tasks with the tag `selftest` and the lowest priority, and does not touch other jobs. It kills a
    master or an agent only if an option says so, and waits until that is back. The exit code is 1 if a check fails.
    """
    from depalma.client.client import Client
    from depalma.ctl.selftest import daemons
    from depalma.ctl.selftest.context import Selftest

    config = _connect_by(session, file) if file else None
    # An unreachable cluster fails here, with the same error as in any other subcommand.
    session.run(host_routes.hosts())
    connection = session.connection
    ca = connection.trust.authority if connection.trust else None
    with signals_raise(), contextlib.ExitStack() as stack:
        client = stack.enter_context(Client(connection.masters, token=connection.token, ca=ca, deadline_s=wait_s))
        reached = None
        if end_leader or end_agent is not None:
            if client.whoami().role != "admin":
                raise Failure("--end-leader and --end-agent need an administrator's token", code="forbidden")
            if end_agent is not None and end_agent not in {host.name for host in client.hosts()}:
                raise click.UsageError(f"--end-agent: there is no host {end_agent!r}; see: depalmactl host ls")
            if (reached := daemons.on_this_machine(session, file)) is None:
                if config is None:
                    raise click.UsageError("daemons are ended over ssh: give the cluster file with -f")
                reached = stack.enter_context(daemons.over_ssh(config, ssh_config))
        rows = _run(session, Selftest(client, wait_s), reached, end_leader, end_agent)
    show_rows(session, rows, _COLUMNS, key="check")
    if any(row["status"] == "fail" for row in rows):
        sys.exit(FAILED)


def _connect_by(session: CliSession, file: Path) -> ClusterConfig:
    """Connects the session to the cluster of the file, whatever the current context is.

    Daemons are killed on the file's machines, so the checks must observe that same cluster.
    """
    from depalma.client.connecting.contexts import resolve
    from depalma.common import config as cluster_file
    from depalma.common.security.certificates import CA_FILE

    config = cluster_file.load(file)
    secrets = cluster_file.secrets_folder(file, config)
    urls = [config.url(master) for master in config.masters]
    if (session.context or session.masters) and not set(session.connection.masters) & set(urls):
        raise click.UsageError(f"{file} and {session.connection.origin} name different masters; give one of them")
    ca = secrets / CA_FILE if config.scheme == "https" else None
    session.connect_to(resolve(masters=urls, token_file=session.token_file or secrets / "token", ca=session.ca or ca))
    return config


def _run(session: CliSession, test: Selftest, daemons: Daemons | None, leader: bool, agent: str | None) -> list[Row]:
    """Runs all checks in order, and returns a row for each result. A failed check does not stop the others."""
    from depalma.ctl.selftest import checks, faults, gpus
    from depalma.ctl.selftest.context import Result

    steps: dict[str, Callable[[], Result | dict[str, Result]]] = {
        "masters": lambda: checks.masters(test),
        "hosts": lambda: checks.hosts(test),
        "requests": lambda: checks.repeated_request(test, session),
        "tasks": lambda: checks.tasks(test),
        "gpus": lambda: dict(gpus.each_host(test)),
        "leader": lambda: Result("skip", "only with --end-leader"),
        "agent": lambda: Result("skip", "only with --end-agent HOST"),
    }
    if daemons and leader:
        steps["leader"] = lambda: faults.end_leader(test, daemons)
    if daemons and agent:
        steps["agent"] = lambda: faults.end_agent(test, daemons, agent)
    session.narrate(f"testing with jobs that have the tag {test.mark} …")
    rows: list[Row] = []
    for name, step in steps.items():
        try:
            result = step()
        except DepalmaError as error:
            result = Result("fail", str(error))
        finally:
            _clear(session, test)
        for check, each in (result if isinstance(result, dict) else {name: result}).items():
            measured = {key: round(value, 4) for key, value in (each.measured or {}).items()}
            rows.append({"status": each.status, "check": check, "detail": each.detail, "measured": measured})
    return rows


def _clear(session: CliSession, test: Selftest) -> None:
    """Cancels the jobs of the selftest, and only warns if that fails."""
    try:
        test.clear()
    except (DepalmaError, TimeoutError) as error:
        session.warn(f"jobs with the tag {test.mark} are left, and will end by their time limit: {error}")
