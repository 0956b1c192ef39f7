"""A plain systemd unit for an agent, without a supervisor: for those who manage their units themselves."""

from __future__ import annotations

import os
from pathlib import Path

from depalma.service.installation import agent_unit
from depalma.service.systemd import quoted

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


def unit_name(host: str) -> str:
    """Returns the name of the unit."""
    return agent_unit(host)


def unit_text(python: str, config: Path, host: str) -> str:
    """Returns the unit: `config` is absolute."""
    words = [python, "-P", "-m", "depalma.remote", "--config", str(config), "--name", host]
    stop = [python, "-P", "-m", "depalma.agent.host.await_monitor", host]
    return _UNIT.format(name=host, command=" ".join(map(quoted, words)), stop=" ".join(map(quoted, stop)))


def units_directory() -> Path:
    """Returns where systemd looks for the user's own units."""
    base = os.environ.get("XDG_CONFIG_HOME") or ""
    return (Path(base) if os.path.isabs(base) else Path.home() / ".config") / "systemd" / "user"
