"""Starts and stops a supervisor. Callers hold the directory's lock."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable

from depalma.common.service import autostart, log_file, systemd, tools
from depalma.common.service.directory import Definition, Ending, ServiceDirectory

_START_S = 20.0
#: The variables that cron sets. A daemon inherits only these, so that it gets the same environment by hand as at boot.
_OF_CRON = ("HOME", "LOGNAME", "USER", "SHELL", "PATH")


def start(directory: ServiceDirectory, definition: Definition, *, for_this_login: bool = False) -> None:
    """Starts the supervisor unless it runs, and waits until it has started or the daemon has ended.

    It runs in its systemd unit if that outlives a logout, or with `for_this_login`. Otherwise it is a detached process.
    """
    if directory.supervisor_pid():
        return
    directory.ending_file.unlink(missing_ok=True)

    def has_started() -> bool:
        """Returns whether the supervisor runs, or has already recorded that the daemon has ended."""
        return bool(directory.supervisor_pid() or directory.ending())

    if _has_unit(directory, definition) and (for_this_login or systemd.lingers()):
        try:
            systemd.start(definition.unit)
            if wait(has_started, _START_S):
                return
        except tools.ToolFailed as error:
            log_file.say(directory.log, "WARNING", f"starting without systemd: {error}")
    with log_file.appending(directory.log) as log:
        process = subprocess.Popen(
            ["/bin/sh", str(directory.script), "run"],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            env={name: os.environ[name] for name in _OF_CRON if name in os.environ} | definition.environment,
            start_new_session=True,  # no SIGHUP when the connection closes
        )
    wait(lambda: has_started() or process.poll() is not None, _START_S)
    if process.returncode:
        directory.note_ending(Ending(process.returncode, final=False))
    process.returncode = 0  # The supervisor outlives this program, so `Popen` must not wait for it or warn.


def stop(directory: ServiceDirectory, patience_s: float = systemd.STOP_S) -> bool:
    """Stops the supervisor and its daemon, with SIGKILL after `patience_s`. Returns whether SIGKILL was needed."""

    def have_ended() -> bool:
        return not (directory.supervisor_pid() or directory.daemon_pid())

    send(directory.supervisor_pid() or directory.daemon_pid(), signal.SIGTERM, signal.SIGCONT)
    forced = not wait(have_ended, patience_s)
    for find in (directory.daemon_pid, directory.supervisor_pid):
        send(find(), signal.SIGKILL)
        wait(have_ended, 2.0)
    if (definition := directory.definition()) and _has_unit(directory, definition):
        systemd.stop(definition.unit)  # While systemd regards the unit as active, it ignores a start.
    return forced


def _has_unit(directory: ServiceDirectory, definition: Definition) -> bool:
    """Returns whether this account has a systemd unit that runs the script of this service."""
    return autostart.is_account_home() and systemd.names(definition.unit, directory.script)


def send(pid: int | None, *numbers: int) -> None:
    """Signals a process, if there is one."""
    if pid:
        with contextlib.suppress(ProcessLookupError):
            for number in numbers:
                os.kill(pid, number)


def wait(holds: Callable[[], object], timeout_s: float) -> bool:
    """Polls `holds` until it is true or the timeout has passed. Returns whether it became true."""
    deadline = time.monotonic() + timeout_s
    while not holds():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True
