"""Records the incarnations of an agent's directory, and knows which of them have no process left.

A leader may give a host's tasks away early only if the earlier agent is certainly dead. A new agent of the same name
does not prove that, since it may be on another machine while the earlier one goes on. But an agent that holds the lock
of the directory, and has killed what was left there, can vouch for all incarnations that were recorded in it on this
machine.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path

from depalma.upgrades.agent_directories import upgraded_boot

log = logging.getLogger(__name__)

NAME = "incarnations"
#: If more incarnations come and go without reaching a leader, the one that a leader knows is lost here, and it waits
#: for the end of its lease.
_KEPT = 32


def machine_id() -> str:
    """Returns the id that this machine keeps as long as it is installed; empty if it has none."""
    try:
        return Path("/etc/machine-id").read_text().strip()
    except OSError:
        return ""


class Incarnations:
    """The incarnations of a directory whose lock is held, and in which nothing of an earlier agent is left."""

    def __init__(self, root: Path, machine: str, boot: str) -> None:
        self._path = root / NAME
        self._place = (machine or "-", boot)
        self._known = [line for line in self._read() if self._is_over(*line)]

    @property
    def over(self) -> tuple[str, ...]:
        """The earlier incarnations of which no process is left, oldest first."""
        return tuple(incarnation for incarnation, _, _ in self._known[:-1])

    def begin(self, incarnation: str) -> str:
        """Records that an incarnation begins and all earlier ones are over, and returns its id.

        It has to be called before a leader learns of the incarnation.
        """
        self._known = [*self._known, (incarnation, *self._place)][-_KEPT:]
        temporary = self._path.with_name(f".{NAME}.new")
        try:
            temporary.write_text("".join(" ".join(line) + "\n" for line in self._known))
            os.replace(temporary, self._path)
        except OSError as error:
            log.warning("the next agent of this host will have to wait for a lease: %s", error)
        return incarnation

    def _read(self) -> list[tuple[str, str, str]]:
        try:
            lines = self._path.read_text(errors="replace").splitlines()
        except FileNotFoundError:
            return []
        records = (words for line in lines if len(words := line.split()) == 3)
        return [(incarnation, machine, upgraded_boot(boot, self._place[1])) for incarnation, machine, boot in records]

    def _is_over(self, incarnation: str, machine: str, boot: str) -> bool:
        """Returns whether a recorded incarnation is certainly dead.

        In the same boot, holding the same lock proves that. So does a reboot of the same machine.
        """
        own_machine, own_boot = self._place
        return boot == own_boot or (machine == own_machine != "-")
