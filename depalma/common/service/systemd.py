"""A service as a unit of the user's own systemd."""

from __future__ import annotations

import contextlib
import os
import pwd
import time
from pathlib import Path

from depalma.common.service import tools
from depalma.common.service.directory import write

STOP_S = 60
_MANAGER_START_S = 15.0
_UNIT = """\
# Written by Depalma. On other machines with this home directory it ends at once.
[Unit]
Description=Depalma {name}
StartLimitIntervalSec=0

[Service]
ExecStart=/bin/sh {script} unit
# For the supervisor, which itself restarts the daemon; not where its Python cannot run.
Restart=on-failure
RestartSec=2
RestartPreventExitStatus=126 127
# SIGTERM to the supervisor alone, so that an agent ends its tasks in order.
KillMode=mixed
TimeoutStopSec={stop_s}
# An agent makes control groups for its tasks, and outlives those that run out of memory.
Delegate=yes
OOMPolicy=continue

[Install]
WantedBy=default.target
"""


def quoted(word: str) -> str:
    """Quotes a word for a unit file, in which systemd would otherwise interpret quotes, backslashes, % and $."""
    for special, safe in (("\\", "\\\\"), ('"', '\\"'), ("%", "%%"), ("$", "$$"), ("\n", "\\n")):
        word = word.replace(special, safe)
    return f'"{word}"'


def unit_file(unit: str) -> Path:
    """Returns the unit's place for a systemd that starts at boot, and so has no XDG_CONFIG_HOME."""
    return Path.home() / ".config" / "systemd" / "user" / unit


def _link(unit: str) -> Path:
    """Returns the path of the symbolic link that enables a unit."""
    return unit_file("default.target.wants") / unit


def runs() -> bool:
    """Returns whether this machine was booted with systemd."""
    return os.path.isdir("/run/systemd/system")


def lingers() -> bool:
    """Returns whether the user's systemd starts at boot and outlives logouts."""
    return runs() and os.path.exists(f"/var/lib/systemd/linger/{pwd.getpwuid(os.getuid()).pw_name}")


def enable_lingering() -> None:
    """Has the user's systemd start at boot and outlive logouts.

    Errors: ToolFailed, if the machine does not let users do that.
    """
    if not runs():
        raise tools.ToolFailed("systemd does not run")
    if not lingers():
        tools.run("loginctl", "--no-ask-password", "enable-linger", str(os.getuid()))


def names(unit: str, path: Path) -> bool:
    """Returns whether the file of this systemd unit exists and has `path` in its command line."""
    return unit_file(unit).exists() and os.fsencode(quoted(str(path))) in unit_file(unit).read_bytes()


def has(unit: str, script: Path) -> bool:
    """Returns whether the service's unit is there and enabled."""
    return names(unit, script) and _link(unit).exists()


def add(unit: str, script: Path) -> None:
    """Writes and enables the unit. Errors: ToolFailed, and nothing is left."""
    _await_manager()
    text = _UNIT.format(name=script.parent.name, script=quoted(str(script)), stop_s=STOP_S)
    try:
        unit_file(unit).parent.mkdir(parents=True, exist_ok=True)
        write(unit_file(unit), os.fsencode(text))
        _systemctl("enable", unit)
    except (OSError, tools.ToolFailed) as error:
        with contextlib.suppress(OSError):
            remove(unit)
        raise tools.ToolFailed(str(error)) from error


def remove(unit: str) -> None:
    """Deletes the unit, also while the user's systemd does not run; what it has started goes on."""
    _link(unit).unlink(missing_ok=True)
    unit_file(unit).unlink(missing_ok=True)
    with contextlib.suppress(tools.ToolFailed):
        _systemctl("daemon-reload")


def start(unit: str) -> None:
    """Starts a unit of the user's systemd, after waiting for that to answer. Errors: ToolFailed."""
    _await_manager()
    _systemctl("start", unit)


def stop(unit: str) -> None:
    """Stops a unit, and returns when none of its processes runs."""
    with contextlib.suppress(tools.ToolFailed):  # it is not loaded, or the user's systemd does not run
        tools.run("systemctl", "--user", "stop", unit, timeout_s=2 * STOP_S)


def _await_manager() -> None:
    """Has the user's systemd reload its units, and retries for a while, since it may still be starting.

    The reload is needed because the home directory may have been mounted after systemd had read the units.
    """
    deadline = time.monotonic() + (_MANAGER_START_S if lingers() else 0)
    while True:
        try:
            return _systemctl("daemon-reload")
        except tools.ToolFailed:
            if time.monotonic() >= deadline:
                raise
        time.sleep(0.25)


def _systemctl(*words: str) -> None:
    tools.run("systemctl", "--user", *words)
