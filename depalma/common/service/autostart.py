"""Has a service started at boot, by both systemd and cron where the machine offers them.

systemd gives control groups, and cron does not need the home directory to be mounted in time.
"""

from __future__ import annotations

import contextlib
import os
import pwd
from pathlib import Path

from depalma.common.service import cron, systemd, tools


def is_account_home() -> bool:
    """Returns whether $HOME is the account's. With another one, as in tests, the account's units and crontab are not
    ours to change."""
    try:
        return Path.home().samefile(pwd.getpwuid(os.getuid()).pw_dir)
    except (KeyError, OSError):
        return False


def add(unit: str, script: Path) -> str:
    """Registers a service with both systemd and cron, to be started at boot.

    Returns an empty text if at least one of them works, and otherwise why the service will not start and what to do.
    """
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
    """Removes a service's lines from this machine's crontab, and its unit if one is named.

    Lingering stays enabled, because other services of the user may need it.
    """
    if not is_account_home():
        return
    if unit and systemd.names(unit, script):
        systemd.remove(unit)
    with contextlib.suppress(tools.ToolFailed):  # lines that stay start nothing without a definition
        if cron.change(script, wanted=False):
            _sync(script)


def ways(unit: str, script: Path) -> dict[str, bool]:
    """Returns which of systemd and cron are available, the better first, each with whether it starts the service."""
    found = {}
    if is_account_home():
        if systemd.lingers():
            found["systemd"] = systemd.has(unit, script)
        with contextlib.suppress(tools.ToolFailed):
            if cron.runs():
                found["cron"] = cron.has(script)
    return found


def _sync(script: Path) -> None:
    """Flushes the file systems that hold the service, the crontab and the mark of lingering.

    `systemctl`, `loginctl` and `crontab` leave their writes in the page cache, where a power cut loses them.
    """
    with contextlib.suppress(tools.ToolFailed):
        tools.run("sync", "-f", str(script.parent), "/var/spool", "/var/lib", timeout_s=5.0)
