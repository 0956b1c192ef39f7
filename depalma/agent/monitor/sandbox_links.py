"""The channels between the agent's monitor and the monitors in sandboxes. Standard library only.

The agent talks to each monitor directly. These channels carry what has to work without it: a monitor in a sandbox
confirms its deadlines, says which commands wait for the next agent, and gets the channel to that agent.
"""

from __future__ import annotations

import contextlib
import socket
from typing import Any

from depalma.agent.monitor.channel import MonitorChannel
from depalma.agent.monitor.deadlines import Confirmation, Deadlines, Lateness

#: Less than the watchdog's patience (model/machines/lease.py), so that a stopped monitor costs only its own sandbox.
_CONFIRMS_WITHIN_S = 0.7


class SandboxLink:
    """The outer end of one such channel."""

    def __init__(self, fd: int) -> None:
        self._channel = MonitorChannel(socket.socket(fileno=fd))
        self._confirmation = Confirmation()
        self._lateness = Lateness()
        #: by key, once its agent is gone and nothing else lives in the sandbox
        self.outliving: dict[int, tuple[Any, ...]] | None = None

    def read(self) -> None:
        """Reads the confirmations, and the list of outliving commands, that the sandbox's monitor has sent."""
        with contextlib.suppress(EOFError):  # the end of the sandbox is seen as that of any process
            for name, value in self._channel.receive():
                if name == "confirmed":
                    self._confirmation = Confirmation(*value)
                else:
                    self.outliving = value

    def due_s(self, deadlines: Deadlines) -> float:
        """Returns the first deadline that is not known to have been enforced inside."""
        return self._confirmation.due_s(deadlines)

    def is_late(self, deadlines: Deadlines, now: float) -> bool:
        """Returns whether the sandbox has to be killed, because its monitor does not keep a deadline."""
        return self._lateness.late_s(self.due_s(deadlines), now) >= _CONFIRMS_WITHIN_S

    def connect_agent(self) -> int:
        """Gives the monitor inside one end of a new channel, and returns the other."""
        near, far = socket.socketpair()
        self.outliving = None
        self._channel.queue(("agent",), far.detach())
        with contextlib.suppress(OSError):
            self._channel.flush()
        return near.detach()

    def close(self) -> None:
        self._channel.close()
