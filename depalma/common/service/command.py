"""What the script `service` in a daemon's directory does."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

from depalma.common.service import control, status
from depalma.common.service.directory import Definition, Ending, ServiceDirectory
from depalma.common.service.supervisor import Supervisor

_VERBS = {
    "status": "say whether the daemon runs under its supervisor; exit code 1 if not",
    "stop": "stop it until `start`, `depalmactl cluster up` or the next boot",
    "start": "start it",
    "crash": "kill it, if its supervisor is there to start it again",
    "run": "be the supervisor, in the foreground",
    "unit": "the same, for systemd",
    "boot": "start it unless it was stopped; for cron",
}


def main() -> int:
    """Runs the verb on the command line for the service directory that precedes it. Returns the exit code."""
    os.umask(0o077)
    directory, verb = ServiceDirectory(Path(sys.argv[1])), " ".join(sys.argv[2:])
    if verb not in _VERBS:
        sys.stderr.write("usage: service VERB\n" + "".join(f"  {name:8}{text}\n" for name, text in _VERBS.items()))
        return 2
    definition = directory.definition()
    if definition is None or not definition.is_for_this_machine:
        _say(directory, status.why_down(directory) or "was taken down")
        return 0 if verb in ("unit", "boot") else 1
    if verb in ("run", "unit"):
        Supervisor(directory, in_unit=verb == "unit").run()
    elif verb in ("status", "crash"):
        return _look(directory, crash=verb == "crash")
    else:
        with directory.locked():
            _change(directory, definition, verb)
    return 0


def _change(directory: ServiceDirectory, definition: Definition, verb: str) -> None:
    """Carries out the verb `stop`, `start` or `boot` for a service.

    `boot` comes from cron, also every five minutes. So it leaves a daemon down that was stopped or removed from the
    cluster since the machine booted.
    """
    if verb == "stop":
        control.stop(directory)
        directory.note_ending(Ending(0, final=True))
    elif verb == "start" or not ((ending := directory.ending()) and ending.final):
        control.start(directory, definition)


def _look(directory: ServiceDirectory, *, crash: bool) -> int:
    """Prints whether the daemon runs under its supervisor, and returns the exit code.

    With `crash`, kills the daemon.
    """
    pid = directory.daemon_pid()
    if not (pid and directory.supervisor_pid()):
        _say(directory, "runs without its supervisor" if pid else status.why_down(directory))
        return 1
    if crash:
        control.send(pid, signal.SIGKILL)
    _say(directory, f"killed process {pid}" if crash else f"runs as process {pid}")
    return 0


def _say(directory: ServiceDirectory, text: str) -> None:
    sys.stdout.write(f"{directory.path.name}: {text}\n")
