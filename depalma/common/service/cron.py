"""A service's two lines in the user's crontab. All other lines stay as they are."""

from __future__ import annotations

import contextlib
import shlex
from pathlib import Path

from depalma.common.service import tools
from depalma.common.service.directory import clusters_directory, machine_lock

# All of it is inside `sh -c`, since a crontab may name another shell. Output would become mail.
_QUIET = "exec >/dev/null 2>&1; "
_AWAIT_HOME = 'for n in $(seq 300); do [ -r "$0" ] && break; sleep 1; done; '
_START = 'exec /bin/sh "$0" boot'


def with_lines(table: str, script: Path) -> str:
    """Returns a crontab with the service's two lines: one for the boot, and one for every five minutes.

    The second is for a home directory that is mounted very late, a cron that runs nothing without the home directory,
    and a supervisor that was killed.
    """
    own = [f"@reboot /bin/sh -c '{_QUIET}{_AWAIT_HOME}", f"*/5 * * * * /bin/sh -c '{_QUIET}"]
    own = [line + _line_end(script) for line in own]
    if [line for line in table.split("\n") if line.endswith(_line_end(script))] == own:
        return table
    others = without_lines(table, script)
    return others + ("\n" if others and not others.endswith("\n") else "") + "\n".join(own) + "\n"


def without_lines(table: str, script: Path) -> str:
    """Returns a crontab without the lines that start the service with this script."""
    return "\n".join(line for line in table.split("\n") if not line.endswith(_line_end(script)))


def _line_end(script: Path) -> str:
    """Returns the end that both of a service's crontab lines have, and by which they are recognised."""
    return f"{_START}' " + shlex.quote(str(script)).replace("%", r"\%")  # cron takes % for a line end


def has(script: Path) -> bool:
    """Returns whether the user's crontab has the service's lines. Errors: ToolFailed."""
    table = _read()
    return with_lines(table, script) == table


def change(script: Path, *, wanted: bool) -> bool:
    """Adds the service's lines to the user's crontab, or removes them. Returns whether the crontab has changed.

    Errors: ToolFailed.
    """
    if set(str(script)) & set("\n\\"):
        raise tools.ToolFailed(f"a crontab cannot name {str(script)!r}")
    with machine_lock(clusters_directory().with_name("crontab.lock")):
        table = _read()
        changed = (with_lines if wanted else without_lines)(table, script)
        if changed != table:
            tools.run("crontab", "-" if changed else "-r", text=changed)
    return changed != table


def runs() -> bool:
    """Returns whether a cron daemon runs. If /proc hides the processes of other users, it assumes that one does."""
    names = {}
    for process in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            names[process.name] = (process / "comm").read_bytes().strip()
    return "1" not in names or any(name.endswith((b"cron", b"crond")) for name in names.values())


def _read() -> str:
    """Returns the user's crontab; empty if there is none. Errors: ToolFailed."""
    try:
        return tools.run("crontab", "-l")
    except tools.ToolFailed as error:
        # After any other error there may be a table, which must not be overwritten.
        if "no crontab for" in str(error) or "No such file" in str(error):
            return ""
        raise
