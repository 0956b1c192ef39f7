"""`dev`: a local cluster of real processes, to try things out and to develop against."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any

import click

from depalma.client.process.ctrl_c import plain_ctrl_c
from depalma.ctl.command import command
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count, listed
from depalma.ctl.session import CliSession
from depalma.errors import ConfigError

if TYPE_CHECKING:
    from depalma.deploy.local import LocalCluster

#: A file in the cluster's directory. It names the context that was current before `--detach`, which `--stop` makes
#: current again.
_PREVIOUS = "previous-context"


@command(
    "dev",
    examples=(
        "depalmactl dev                            # live view; q stops the cluster",
        "depalmactl dev --detach && depalmactl run -- echo hello",
        "depalmactl dev --masters 5 --agents 4 --slots 2 --dir /tmp/lab --detach",
        "depalmactl dev --stop",
    ),
)
@click.option(
    "--masters",
    "masters",
    type=click.Choice(["1", "3", "5"]),
    default="3",
    show_default=True,
    metavar="N",
    help="Start 1, 3 or 5 masters.",
)
@click.option("--agents", type=Whole(0, 1000), default=2, show_default=True, metavar="N", help="Start this many hosts.")
@click.option(
    "--slots",
    type=Whole(1),
    metavar="N",
    help="Give each host this many slots (default: the hosts share this machine's CPUs).",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Keep the cluster's files here (default: ~/.local/state/depalma/dev).",
)
@click.option("--detach", is_flag=True, help="Run it in the background, and make it the current context.")
@click.option("--stop", is_flag=True, help="Stop the cluster that --detach has started.")
@click.pass_obj
def dev(
    session: CliSession, masters: str, agents: int, slots: int | None, directory: Path | None, detach: bool, stop: bool
) -> None:
    """Start a small cluster on this machine, to try things out.

    It has real masters and agents, and only this machine can reach it. Without --detach it shows the live view until
    you press q or Ctrl-C. Jobs are kept for the next start. DIR/cluster.json lists its processes.
    """
    if detach and stop:
        raise click.UsageError("--detach starts a cluster and --stop ends it; give one of them")
    if stop:
        _stop(session, (directory or _directory_of_context(session) or default_directory()).resolve())
        return
    directory = (directory or default_directory()).resolve()
    from depalma.deploy.local import LocalCluster
    from depalma.deploy.local.directory import CLUSTER_FILE

    if (directory / CLUSTER_FILE).exists():
        session.narrate("continuing with the jobs and hosts of the last start; for an empty cluster, give a new --dir")
    session.narrate(f"starting {count(int(masters), 'master')} and {count(agents, 'agent')} in {directory} …")
    with _orderly_termination(), LocalCluster(int(masters), agents, slots=slots, directory=directory) as cluster:
        _adopt_earlier_hosts(session, cluster, slots)
        name = context_name(directory)
        _add_context(name, cluster, directory, use=detach)
        try:
            _tell(session, cluster, directory, name, detached=detach)
            if detach:
                cluster.detach()
            else:
                _attend(session, cluster)
        finally:
            if not detach:
                session.narrate("stopping …")
                _remove_context(name, directory)


def _adopt_earlier_hosts(session: CliSession, cluster: LocalCluster, slots: int | None) -> None:
    """Applies --slots to the hosts of an earlier start, and names those hosts that are not started this time.

    The masters read a host from the cluster file only once, so a new number in that file would have no effect.
    """
    started = {entry.id for entry in cluster.processes if entry.role == "agent"}
    with cluster.client() as client:
        hosts = client.hosts()
        for host in hosts:
            if host.name in started and slots not in (None, host.slots):
                client.set_host(host.name, slots=slots)
    if absent := [host.name for host in hosts if host.name not in started]:
        session.narrate(f"note: these hosts of an earlier start stay down (see --agents): {listed(absent, limit=10)}")


def default_directory() -> Path:
    """Returns where a local cluster lives when no directory is given."""
    base = os.environ.get("XDG_STATE_HOME") or ""
    return (Path(base) if os.path.isabs(base) else Path.home() / ".local" / "state") / "depalma" / "dev"


def context_name(directory: Path) -> str:
    """Returns the name of the context of a local cluster."""
    return "dev" if directory == default_directory().resolve() else f"dev-{directory.name}"


def _directory_of_context(session: CliSession) -> Path | None:
    """Returns the directory of the selected context's cluster if `dev` has started that cluster, and otherwise None.

    Without --context, it also returns None if the default cluster has a context, because existing scripts expect a
    plain `dev --stop` to stop that one.
    """
    from depalma.client.connecting import context_file

    known = context_file.load()
    if "dev" in known.contexts and not session.context:
        return None
    name = session.context or os.environ.get("DEPALMA_CONTEXT") or known.current
    entry = known.contexts.get(name)
    for directory in Path(entry.token_file).parents if entry else ():
        if context_name(directory) == name:
            return directory
    if session.context:
        raise click.UsageError(f"the context {name} is not a cluster that `dev` has started")
    return None


def _stop(session: CliSession, directory: Path) -> None:
    """Stops the detached local cluster in `directory`, removes its saved context, and reports that."""
    from depalma.deploy.local import LocalCluster

    cluster = LocalCluster.attach(directory)
    number = len(cluster.processes)
    left = cluster.stop()
    _remove_context(context_name(directory), directory)
    if session.structured:
        show_value(session, {"dir": str(directory), "stopped": True, "killed": left}, [], key="dir")
    else:
        session.narrate(f"stopped {count(number, 'process')} of {directory}")


def _attend(session: CliSession, cluster: LocalCluster) -> None:
    """Blocks until the user ends the cluster. A terminal shows the live view of `top` meanwhile."""
    if session.structured or not sys.stdout.isatty():
        with suppress(KeyboardInterrupt), plain_ctrl_c():
            threading.Event().wait()
        return
    from depalma.client.connecting.contexts import resolve
    from depalma.ctl.commands.watching.top import show

    view = CliSession(color=session.color)
    view.connect_to(resolve(masters=cluster.masters, token_file=cluster.token_file, ca=cluster.ca))
    show(view)


def _tell(session: CliSession, cluster: LocalCluster, directory: Path, name: str, *, detached: bool) -> None:
    """Prints how to reach the new cluster, and which subcommands to try next."""
    hosts = [entry.id for entry in cluster.processes if entry.role == "agent"]
    value: dict[str, Any] = {
        "dir": str(directory),
        "context": name,
        "masters": cluster.masters,
        "token_file": cluster.token_file,
        "processes": [{"role": entry.role, "id": entry.id, "pid": entry.pid} for entry in cluster.processes],
    }
    lines = [
        ("Directory", directory),
        ("Masters", listed(cluster.masters)),
        ("Hosts", listed(hosts) or "none"),
        ("Token file", cluster.token_file),
        ("Context", f"{name} (current)" if detached else name),
    ]
    show_value(session, value, lines, key="dir")
    sys.stdout.flush()
    if session.structured:
        return
    chosen = "" if detached else f" --context {name}"
    at = "" if name == "dev" else f" --dir {directory}"
    session.narrate("Next:")
    session.narrate(f"  depalmactl{chosen} run -- echo hello")
    session.narrate(f"  depalmactl{chosen} top")
    session.narrate(f"  depalmactl dev --stop{at}" if detached else "  Ctrl-C stops it")


@contextmanager
def _orderly_termination() -> Iterator[None]:
    """Turns SIGTERM into KeyboardInterrupt, so that the cluster is stopped before this process exits."""

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


# ---------------------------------------------------------------- contexts


def _add_context(name: str, cluster: LocalCluster, directory: Path, *, use: bool) -> None:
    """Saves the cluster as a context, and with `use` makes it the current one.

    The name of the context that was current before is written to a file, so that `_remove_context` can restore it.
    """
    from depalma.client.connecting import context_file

    known = context_file.load()
    if use and known.current not in ("", name):
        (directory / _PREVIOUS).write_text(known.current)
    entry = context_file.Context(masters=tuple(cluster.masters), token_file=cluster.token_file, ca=cluster.ca)
    context_file.save(known.adding(name, entry, use=use))


def _remove_context(name: str, directory: Path) -> None:
    """Removes the context if it still points to this cluster, and makes the previous context current again."""
    from depalma.client.connecting import context_file

    previous = directory / _PREVIOUS
    before = previous.read_text().strip() if previous.exists() else ""
    previous.unlink(missing_ok=True)
    known = context_file.load()
    entry = known.contexts.get(name)
    if entry is None or not Path(entry.token_file).is_relative_to(directory):
        return
    was_current = known.current == name
    known = known.removing(name)
    if was_current and before:
        with suppress(ConfigError):  # The previous context may have been removed meanwhile.
            known = known.using(before)
    context_file.save(known)
