"""Has a service started at boot, by all that the machine offers: systemd gives control groups, and cron does not need
the home directory to be there in time."""

from __future__ import annotations

import contextlib
import os
import pwd
from pathlib import Path

from depalma.service import cron, systemd, tools


def is_account_home() -> bool:
    """Returns whether $HOME is the account's. With another one, as in tests, the account's units and crontab are not
    ours to change."""
    try:
        return Path.home().samefile(pwd.getpwuid(os.getuid()).pw_dir)
    except (KeyError, OSError):
        return False


def add(unit: str, script: Path) -> str:
    """Returns why the service will not start at boot and what to do, or nothing."""
    if not is_account_home():
        return "does not start at boot: $HOME is not the account's home directory"
    refusals = []
    try:
        systemd.enable_lingering()
        systemd.add(unit, script)
    except tools.ToolFailed as error:
        refusals.append(str(error))
    try:
        cron.change(script, wanted=True)
        if not cron.runs():
            refusals.append("cron does not run")
    except tools.ToolFailed as error:
        refusals.append(str(error))
    _sync(script)
    if len(refusals) < 2:
        return ""
    user = pwd.getpwuid(os.getuid()).pw_name
    remedy = f"`loginctl enable-linger {user}`" if systemd.runs() else f"a cron that {user} may use"
    return f"does not start at boot ({'; '.join(refusals)}): ask root for {remedy}, then repeat this command"


def remove(unit: str, script: Path) -> None:
    """Removes the lines in this machine's crontab, and the unit if one is named. Lingering may serve others."""
    if not is_account_home():
        return
    if unit and systemd.names(unit, script):
        systemd.remove(unit)
    with contextlib.suppress(tools.ToolFailed):  # lines that stay start nothing without a definition
        if cron.change(script, wanted=False):
            _sync(script)


def ways(unit: str, script: Path) -> dict[str, bool]:
    """Returns what could start the service at boot, the better first, and whether it will."""
    found = {}
    if is_account_home():
        if systemd.lingers():
            found["systemd"] = systemd.has(unit, script)
        with contextlib.suppress(tools.ToolFailed):
            if cron.runs():
                found["cron"] = cron.has(script)
    return found


def _sync(script: Path) -> None:
    """The tools leave what they write in the kernel's cache, where a power cut loses it."""
    with contextlib.suppress(tools.ToolFailed):
        tools.run("sync", "-f", str(script.parent), "/var/spool", "/var/lib", timeout_s=5.0)
