"""`depalma-agent install` and `uninstall`: the agent as a service, where `cluster up` does not reach. Needs no root."""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from depalma.agent.directory.disk_space import check_place
from depalma.agent.gpus.variables import CUDA, HIP, ROCR
from depalma.agent.host import joining
from depalma.common import config as cluster_file
from depalma.common.config import HostConfig
from depalma.common.joining import JoinString
from depalma.common.service import autostart, control, installation, status, systemd, tools
from depalma.common.service.directory import Definition, ServiceDirectory, clusters_directory, write
from depalma.common.service.installation import agent_unit
from depalma.common.service.systemd import quoted
from depalma.errors import ConfigError

#: Of a user's shell only these go to the agent, and so to everybody's tasks.
_PASSED_ON = ("PATH", "LANG", "PYTHONPATH", "LD_LIBRARY_PATH", CUDA, ROCR, HIP)
_START_S = 2.0
_UNIT = """\
# Written by `depalma-agent install --user`; run it again after a change of place or name.
[Unit]
Description=Depalma agent {name}
StartLimitIntervalSec=0

[Service]
ExecStart={command}
WorkingDirectory=%h
UMask=0077
Restart=on-failure
RestartSec=2
# Wrong configuration, refused by the cluster, the directory is in use: starting again changes nothing.
RestartPreventExitStatus=2 3 5
# SIGTERM to the agent alone, which ends its tasks in order. What is left when it is gone is killed,
# so after a crash ExecStop first lets the monitor tell the masters.
KillMode=mixed
ExecStop={stop}
TimeoutStopSec=60
# The agent makes control groups for its tasks.
Delegate=yes

[Install]
WantedBy=default.target
"""


def main(words: Sequence[str]) -> int:
    """Runs the command that the first word names. Returns the exit code."""
    try:
        return _install(words[1:]) if words[0] == "install" else _uninstall(words[1:])
    except joining.JoinFailed as error:
        _say(f"error: {error}")
        return 3 if error.refused else 4
    except (ConfigError, OSError) as error:
        _say(f"error: {error}")
        return 2 if isinstance(error, ConfigError) else 1


def _install(argv: Sequence[str]) -> int:
    about = "Starts this machine's agent now, after a crash, and at each boot, by systemd or cron."
    parser = argparse.ArgumentParser(prog="depalma-agent install", description=about)
    parser.add_argument("--user", action="store_true", help="for this user: the only way there is")
    parser.add_argument("--config", type=Path, help="the cluster file; with --join, the directory for it")
    parser.add_argument("--name", help="this host's name")
    parser.add_argument("--join", metavar="STRING", help="join with what `host invite` printed; -: read it from stdin")
    parser.add_argument("--print", action="store_true", help="write a plain systemd unit to stdout, and nothing else")
    parser.add_argument("--no-start", action="store_true", help="write that unit to its file, and nothing else")
    args = parser.parse_args(argv)
    if args.join is not None:
        invitation = JoinString.read_from(sys.stdin.buffer) if args.join == "-" else JoinString.read(args.join)
        args.config = asyncio.run(joining.join(invitation, args.config or joining.directory_of(invitation)))
        args.name = invitation.host
    elif args.config is None or args.name is None:
        parser.error("--config and --name are needed, or --join")
    file = args.config.expanduser().absolute()
    config = cluster_file.load(file)
    host = config.host(args.name)
    check_place(host)
    cluster_file.read_agent_token(cluster_file.secrets_folder(file, config))
    if args.print or args.no_start:
        _plain_unit(file, host.name, to_stdout=args.print)
        return 0
    cluster = re.sub(r"^\.|[^A-Za-z0-9._-]", "_", config.cluster)  # it may have any name
    directory = ServiceDirectory(clusters_directory() / cluster / f"agent-{host.name}")
    with directory.locked():
        return _start(directory, file, host)


def _plain_unit(config: Path, host: str, *, to_stdout: bool) -> None:
    """Prints, or writes without starting it, a systemd unit that runs the agent without Depalma's supervisor."""
    text = unit_text(sys.executable, config, host)
    file = _units_directory() / unit_name(host)
    if Path(sys.executable).is_relative_to(clusters_directory().with_name("env")):
        _say("warning: this unit stays with one release of `cluster up`, which installs units that follow upgrades")
    if to_stdout:
        sys.stdout.write(text)
    elif file.exists() and file.read_text() == text:
        _say(f"{file} is as it should be")
    else:
        file.parent.mkdir(parents=True, exist_ok=True)
        write(file, text.encode(), 0o644)
        _say(f"{file} written")


def _start(directory: ServiceDirectory, config: Path, host: HostConfig) -> int:
    """Installs and starts the agent's service. Returns 1 if the agent does not run or will not be restarted, else 0."""
    installation.remove_plain_unit(host.name, config)
    before = directory.definition()
    wanted = Definition(
        argv=[sys.executable, "-P", "-m", "depalma.remote", "--config", str(config), "--name", host.name],
        unit=installation.agent_unit(host.name),
        environment={name: os.environ[name] for name in _PASSED_ON if name in os.environ},
        mount=installation.mount_of(host.dir),
        autostart=True,
    )
    definition = installation.install(directory, wanted)
    at_login = bool(definition.obstacle) and _add_for_logins(directory, definition)
    if not (before and before.argv == definition.argv and directory.daemon_pid()):
        control.stop(directory)
    control.start(directory, definition, for_this_login=at_login)
    control.wait(lambda: directory.daemon_pid() or directory.ending(), 10 * _START_S)
    if control.wait(lambda: not directory.daemon_pid(), _START_S):
        control.wait(directory.ending, _START_S)
        _say(f"error: agent {host.name}: {status.why_down(directory)}")
        return 1
    _say(f"agent {host.name} runs; its log: {directory.log}")
    ways = " and ".join(
        way for way, is_set_up in autostart.ways(definition.unit, directory.script).items() if is_set_up
    )
    if ways:
        _say(f"it starts at boot, by {ways}")
    else:
        _say(("it runs only while you are logged in, and " if at_login else "error: it ") + definition.obstacle)
    return 0 if ways or at_login else 1


def _add_for_logins(directory: ServiceDirectory, definition: Definition) -> bool:
    """Adds a systemd user unit that runs during logins only, for want of a start at boot. Returns whether it did."""
    if not (autostart.is_account_home() and systemd.runs()):
        return False
    try:
        systemd.add(definition.unit, directory.script)
    except tools.ToolFailed:
        return False
    return True


def _uninstall(argv: Sequence[str]) -> int:
    about = "Stops this machine's agent, and removes its start at boot. Its data stays."
    parser = argparse.ArgumentParser(prog="depalma-agent uninstall", description=about)
    parser.add_argument("--user", action="store_true", help="for this user: the only way there is")
    parser.add_argument("--name", required=True, help="this host's name")
    parser.add_argument("--cluster", help="its cluster, if several have a host of that name here")
    args = parser.parse_args(argv)
    named = [ServiceDirectory(path) for path in clusters_directory().glob("*/*") if path.name == f"agent-{args.name}"]
    found = [
        directory
        for directory in named
        if directory.definition() and args.cluster in (None, directory.path.parent.name)
    ]
    if not found:
        raise ConfigError(f"no agent {args.name!r} is installed in {clusters_directory()}")
    if len(found) > 1:
        raise ConfigError(f"give --cluster: {' or '.join(sorted(directory.path.parent.name for directory in found))}")
    (directory,) = found
    with directory.locked():
        control.stop(directory)
        if not installation.uninstall(directory):
            raise ConfigError(f"agent {args.name} {status.why_down(directory)}; run this there")
        directory.record_file.unlink(missing_ok=True)
    _say(f"agent {args.name} is stopped, and no longer starts at boot")
    return 0


def _say(text: str) -> None:
    print(text, file=sys.stderr)  # noqa: T201


# ------------------------------------------------------------
# A plain systemd unit for an agent, without a supervisor: for those who manage their units themselves.


def unit_name(host: str) -> str:
    """Returns the name of the unit."""
    return agent_unit(host)


def unit_text(python: str, config: Path, host: str) -> str:
    """Returns the unit: `config` is absolute."""
    words = [python, "-P", "-m", "depalma.remote", "--config", str(config), "--name", host]
    stop = [python, "-P", "-m", "depalma.agent.host.await_monitor", host]
    return _UNIT.format(name=host, command=" ".join(map(quoted, words)), stop=" ".join(map(quoted, stop)))


def _units_directory() -> Path:
    """Returns where systemd looks for the user's own units."""
    base = os.environ.get("XDG_CONFIG_HOME") or ""
    return (Path(base) if os.path.isabs(base) else Path.home() / ".config") / "systemd" / "user"
