"""Says why the daemon of a service does not run."""

from __future__ import annotations

from depalma.common.service import log_file
from depalma.common.service.directory import Ending, ServiceDirectory
from depalma.common.service.supervisor import describe


def how_it_ended(directory: ServiceDirectory, ending: Ending) -> str:
    """Returns a phrase for how the daemon ended, with the last error in its log if it exited with a failure."""
    if ending.code == 0:
        return "was stopped"
    error = log_file.last_error(directory.log) if ending.code > 0 else ""
    return describe(ending.code) + (f": {error}" if error else "")


def why_down(directory: ServiceDirectory) -> str:
    """Returns why the daemon does not run, in words; empty if it was never started, or was taken down."""
    definition, ending = directory.definition(), directory.ending()
    if definition and not definition.is_for_this_machine:
        return f"was set up for another machine, {' '.join(definition.machine['name'])}"
    if definition and directory.supervisor_pid():
        if awaited := definition.awaited():
            return f"waits for {awaited}"
        return f"will be started again; it {how_it_ended(directory, ending)}" if ending else "is starting"
    if ending:
        return f"not running any more: it {how_it_ended(directory, ending)}"
    if directory.ran_since_boot():
        return f"not running any more: {log_file.last_error(directory.log) or 'it ended without an error in its log'}"
    return "not started since the machine booted" if definition or directory.record_file.exists() else ""
