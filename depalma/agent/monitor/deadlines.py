"""The deadlines of a host's processes, and how a monitor shows that it keeps them. Standard library only.

Only a monitor can kill some tasks and spare others. Whoever guards it (the watchdog; for a sandbox, the monitor
outside) can only kill everything. So after each deadline but the last, the monitor gives its guard a `Confirmation`,
and the guard kills everything if that does not come in time. All times are of CLOCK_BOOTTIME.
"""

from __future__ import annotations

import os
import struct
from typing import NamedTuple

_CONFIRMATION = struct.Struct("<dd")


class Deadlines(NamedTuple):
    """Until when processes may live."""

    until_s: float = 0.0  #: the end of the host's lease: nothing starts after it. 0 = there is no lease
    longest_s: float = 0.0  #: the end of the longest lease of an attempt; 0 = none has a lease of its own
    by_key: dict[int, float] = {}  # noqa: RUF012  #: the processes that may outlive the host's lease
    issued_s: float = 0.0  #: tells these deadlines from earlier ones

    @property
    def last_s(self) -> float:
        """When everything is killed."""
        return max(self.until_s, self.longest_s)

    def of(self, key: int) -> float:
        """Returns the deadline of a process."""
        return self.by_key.get(key, self.until_s)


class Confirmation(NamedTuple):
    """A monitor's word that it has killed every process whose deadline is before `next_s`."""

    issued_s: float = -1.0  #: of the deadlines that it went by
    next_s: float = 0.0

    def due_s(self, deadlines: Deadlines) -> float:
        """Returns the first of these deadlines that the monitor is not known to have enforced."""
        return self.next_s if self.issued_s == deadlines.issued_s else deadlines.until_s

    def write(self, fd: int) -> None:
        """Writes the confirmation to the in-memory file that monitor and watchdog share."""
        os.pwrite(fd, _CONFIRMATION.pack(*self), 0)

    @classmethod
    def read(cls, fd: int) -> Confirmation:
        """Returns the monitor's last confirmation from the shared file; an empty one if there is none yet."""
        data = os.pread(fd, _CONFIRMATION.size, 0)
        return cls(*_CONFIRMATION.unpack(data)) if data else cls()


class Lateness:
    """Measures how long a confirmation has been missing.

    It counts from when that was first noticed: after the machine has slept, the monitor has had no time to act yet.
    """

    def __init__(self) -> None:
        self._due_s = 0.0
        self._noticed_s: float | None = None

    def late_s(self, due_s: float, now: float) -> float:
        """Returns the seconds for which the deadline `due_s` has waited for its confirmation."""
        if now < due_s:
            self._noticed_s = None
            return 0.0
        if self._noticed_s is None or due_s > self._due_s:
            self._due_s, self._noticed_s = due_s, now
        return now - self._noticed_s
