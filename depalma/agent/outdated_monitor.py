"""Finishes an upgrade during which commands went on.

The new agent has inherited the monitor of those commands, which runs the former release, and starts new tasks too.
Processes cannot move to another monitor, so it is replaced as soon as the host is idle.
"""

from __future__ import annotations

from collections.abc import Callable

import depalma
from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.host_commands import HostCommands
from depalma.agent.runner import Runner


class OutdatedMonitor(AttemptListener):
    """`replace` ends the monitor and starts a new one."""

    def __init__(self, core: AgentCore, runner: Runner, commands: HostCommands, replace: Callable[[], None]) -> None:
        self.version = depalma.__version__  #: of the monitor
        self._core = core
        self._runner = runner
        self._commands = commands
        self._replace = replace

    def note_version(self, version: str) -> None:
        """Notes the release of the monitor that the agent has started or inherited."""
        self.version = version

    def is_outdated(self) -> bool:
        """Returns whether the monitor is of another release."""
        return self.version != depalma.__version__

    async def sampled(self, running: list[Running]) -> None:
        """Replaces a monitor of another release once the host is idle. Its idle workers are ended first."""
        if not (self.is_outdated() and self._is_host_idle()):
            return
        if self._runner.workers:
            self._runner.emit(ev.WorkersOutdated(frozenset(self._runner.workers)))
        else:
            self._replace()

    def _is_host_idle(self) -> bool:
        core = self._core
        has_work = core.attempts or core.pending or core.executors.kept or self._commands.is_busy
        return core.connected and not (has_work or core.stopping)
