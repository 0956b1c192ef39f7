"""What the script `service` in a daemon's folder does."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

from depalma.service import control, status
from depalma.service.directory import Definition, Ending, ServiceFolder
from depalma.service.supervisor import Supervisor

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
    """Arguments: the folder and a verb. Returns the exit code."""
    os.umask(0o077)
    folder, verb = ServiceFolder(Path(sys.argv[1])), " ".join(sys.argv[2:])
    if verb not in _VERBS:
        sys.stderr.write("usage: service VERB\n" + "".join(f"  {name:8}{text}\n" for name, text in _VERBS.items()))
        return 2
    definition = folder.definition()
    if definition is None or not definition.is_for_this_machine:
        _say(folder, status.why_down(folder) or "was taken down")
        return 0 if verb in ("unit", "boot") else 1
    if verb in ("run", "unit"):
        Supervisor(folder, in_unit=verb == "unit").run()
    elif verb in ("status", "crash"):
        return _look(folder, crash=verb == "crash")
    else:
        with folder.locked():
            _change(folder, definition, verb)
    return 0


def _change(folder: ServiceFolder, definition: Definition, verb: str) -> None:
    if verb == "stop":
        control.stop(folder)
        folder.note_ending(Ending(0, final=True))
    elif verb == "start" or not ((ending := folder.ending()) and ending.final):
        control.start(folder, definition)


def _look(folder: ServiceFolder, *, crash: bool) -> int:
    pid = folder.daemon_pid()
    if not (pid and folder.supervisor_pid()):
        _say(folder, "runs without its supervisor" if pid else status.why_down(folder))
        return 1
    if crash:
        control.send(pid, signal.SIGKILL)
    _say(folder, f"killed process {pid}" if crash else f"runs as process {pid}")
    return 0


def _say(folder: ServiceFolder, text: str) -> None:
    sys.stdout.write(f"{folder.path.name}: {text}\n")
