"""A timer that counts the machine's sleep, which the timeout of `poll` does not. Standard library only."""

from __future__ import annotations

import contextlib
import os
import struct
import time

from depalma.agent.monitor.namespaces import call

_ABSOLUTE = 1
_LATEST_S = 2**31 - 1


class Alarm:
    """A timerfd whose `fd` becomes readable at the set time, or when the machine wakes after it. Errors: OSError."""

    def __init__(self) -> None:
        self.fd = call("timerfd_create", time.CLOCK_BOOTTIME, os.O_NONBLOCK | os.O_CLOEXEC)
        self._at_s = 0.0

    def set(self, at_s: float) -> None:
        """Sets the timer to an absolute time of CLOCK_BOOTTIME; 0 disarms it."""
        if at_s != self._at_s:
            self._at_s = at_s
            seconds, part = divmod(min(max(0.0, at_s), _LATEST_S), 1)
            call("timerfd_settime", self.fd, _ABSOLUTE, struct.pack("4l", 0, 0, int(seconds), int(part * 1e9)), None)

    def silence(self) -> None:
        """Acknowledges an expiry, so that `fd` is unreadable until the timer fires again."""
        with contextlib.suppress(BlockingIOError):
            os.read(self.fd, 8)
