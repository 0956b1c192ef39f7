"""`host pause` and `host unpause` for the user at the machine, and the values of `host set --owner`."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from depalma.client.connecting.login import login_name
from depalma.client.routes import hosts as host_routes
from depalma.ctl import failures
from depalma.ctl.commands.machines.hosts import host
from depalma.ctl.option_values import DURATION
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import show_rows
from depalma.ctl.render.text_format import clean, moment
from depalma.ctl.session import CliSession
from depalma.model.text.quantities import parse_duration

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostViewJson
    from depalma.common.files.pause_file import LocalAgent

_BOOLEANS = {"yes": True, "true": True, "no": False, "false": False}


def owner_fields(_ctx: click.Context, _parameter: click.Parameter, entries: Sequence[str]) -> dict[str, Any]:
    """Parses the `FIELD=VALUE` entries of --owner. The master checks the names and the ranges of the values."""
    fields: dict[str, Any] = {}
    for entry in entries:
        name, equals, value = entry.partition("=")
        if not name or not equals:
            raise click.BadParameter(f"{entry!r} is not FIELD=VALUE, such as idle_s=15m")
        try:
            fields[name] = _value(name, value.strip())
        except ValueError as error:
            raise click.BadParameter(f"{name}: {error}") from None
    return fields


def _value(name: str, text: str) -> object:
    """Parses the value of an owner policy's field, whose name tells its type. Errors: ValueError."""
    if name.endswith("_s"):
        return None if text == "never" else parse_duration(text)
    if name.endswith("_percent"):
        try:
            return float(text.removesuffix("%"))
        except ValueError:
            raise ValueError(f"{text!r} is not a percentage") from None
    if name == "requeue_all":
        if text not in _BOOLEANS:
            raise ValueError(f"{text!r} is not one of {', '.join(_BOOLEANS)}")
        return _BOOLEANS[text]
    return text


_DIR = click.option(
    "--dir",
    "directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar="DIR",
    help="Use the agent in this directory (default: every agent on this machine).",
)
_REMOTE = click.option("--remote", is_flag=True, help="Go through the masters, even if HOST is this machine.")
_HERE = click.argument("name", metavar="[HOST]", required=False)


def _agents(name: str | None, directory: Path | None) -> list[LocalAgent]:
    """Returns the agents on this machine that match the host's name and --dir. Errors: Failure if there is none."""
    from depalma.common.files import pause_file

    found = [pause_file.agent_of(directory.absolute())] if directory is not None else pause_file.local_agents()
    chosen = [agent for agent in found if name in (None, agent.host)]
    if not chosen:
        there = ", ".join(agent.host for agent in found) or "none"
        message = f"no agent {f'of host {name} ' if name else ''}on this machine; there are: {there}"
        raise failures.Failure(message, exit_code=failures.NOT_FOUND, code="unknown_host")
    return chosen


def _remote_host(session: CliSession, name: str | None, directory: Path | None, remote: bool) -> str | None:
    """Returns the host's name if the pause has to go through the masters, or None if a local file will do.

    The masters are asked with --remote, and for a named host that has no agent here with a directory that we can write.
    """
    from depalma.common.files import pause_file

    if remote and (name is None or directory is not None):
        raise click.UsageError("--remote needs a HOST and cannot be used with --dir")
    if remote or name is None or directory is not None:
        return name if remote else None
    if any(agent.host == name and os.access(agent.directory, os.W_OK) for agent in pause_file.local_agents()):
        return None
    try:
        return name if session.connection.masters else None
    except failures.Failure:  # No cluster is configured, so the user must mean an agent on this machine.
        return None


def _show_remote(session: CliSession, name: str, view: HostViewJson) -> None:
    """Prints whether a host is paused, from the masters' answer, in the same form as for a local agent."""
    until, state = (view["pause"]["until"], "paused") if view["pause"] else (None, "not paused")
    if session.structured or session.output == "name":
        row = {"host": name, "dir": "", "runs": view["state"] not in ("down", "lost"), "until": until, "state": state}
        show_rows(session, [row], (), key="host")
    session.narrate(f"host {name}: {state}{f' until {moment(until)}' if until is not None else ''}")


def _show(session: CliSession, agents: Sequence[LocalAgent], until: float | None, state: str) -> None:
    """Prints that local agents are paused or not. `until` is the end of the pause, if it has one."""
    rows = [
        {"host": agent.host, "dir": str(agent.directory), "runs": agent.runs, "until": until, "state": state}
        for agent in agents
    ]
    if session.structured or session.output == "name":
        show_rows(session, rows, (), key="host")
    for agent in agents:
        late = "" if agent.runs else "; its agent is not running, and will apply this when it starts"
        ends = f" until {moment(until)}" if until is not None else ""
        session.narrate(f"host {clean(agent.host)}: {state}{ends}{late}")


@host.command(
    "pause",
    examples=("depalmactl host pause", "depalmactl host pause --for 2h", "depalmactl host pause h1 --dir /srv/agent"),
)
@click.option(
    "--for",
    "for_s",
    type=DURATION,
    metavar="TIME",
    help="End the pause after this time (default: wait for `host unpause`).",
)
@_DIR
@_REMOTE
@YES
@_HERE
@click.pass_obj
def pause(
    session: CliSession, name: str | None, for_s: float | None, directory: Path | None, remote: bool, yes: bool
) -> None:
    """Free your workstation from cluster tasks now.

    Its tasks get the lowest CPU priority, are suspended, and move elsewhere, as its owner policy says (see `host
    show`). This works without a master, and the pause survives a reboot.

    If HOST is another machine, or its agent runs under another account, the request goes through the masters. Only the
    host's user and administrators may do that. At a terminal, it then asks before it stops work.
    """
    from depalma.common.files import pause_file
    from depalma.model.machines.owner_policy import HostPause

    if (asked := _remote_host(session, name, directory, remote)) is not None:
        view = confirmed_if_lossy(session, partial(host_routes.pause, asked, for_s), f"Pause {asked}?", yes=yes)
        _show_remote(session, asked, view)
        return
    now = time.time()
    until = None if for_s is None else now + for_s
    agents = _agents(name, directory)
    for agent in agents:
        try:
            pause_file.begin(agent.directory, HostPause(now, until, login_name()))
        except OSError as error:
            raise _denied(agent, error) from error
    _show(session, agents, until, "paused")


@host.command("unpause", examples=("depalmactl host unpause",))
@_DIR
@_REMOTE
@_HERE
@click.pass_obj
def unpause(session: CliSession, name: str | None, directory: Path | None, remote: bool) -> None:
    """Let the cluster use your workstation again.

    Its owner policy still applies. A pause that was set through the masters is also ended through them.
    """
    from depalma.common.files import pause_file

    if (asked := _remote_host(session, name, directory, remote)) is not None:
        _show_remote(session, asked, session.run(host_routes.unpause(asked)))
        return
    agents = _agents(name, directory)
    for agent in agents:
        try:
            pause_file.end(agent.directory)
        except OSError as error:
            raise _denied(agent, error) from error
    _show(session, agents, None, "not paused")


def _denied(agent: LocalAgent, error: OSError) -> failures.Failure:
    """Returns the error for an agent's directory in which the pause file cannot be changed."""
    return failures.Failure(
        f"{agent.directory}: {error.strerror}; run this as the user of the agent, or give a HOST", code="denied"
    )
