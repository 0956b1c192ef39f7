"""Gives each attempt the ports that its job has named."""

from __future__ import annotations

from collections.abc import Mapping

from depalma.agent.core.events import LocalAttempt
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan, Process, Role
from depalma.agent.launch.variables import Source
from depalma.agent.ports.free_ports import free_port
from depalma.model import AttemptRef
from depalma.model.attempts.ports import variable_of, with_numbers


class PortsFeature(Feature):
    """`attempts` are all on this host. They hold their ports whether or not they have bound them."""

    def __init__(self, attempts: Mapping[AttemptRef, LocalAttempt]) -> None:
        self._attempts = attempts

    def add_to(self, plan: LaunchPlan) -> None:
        if plan.spec.ports:
            plan.attempt_variables.append((Source.TASK, self._variables))
            plan.wrappers.append(self._with_numbers)

    def _ports_of(self, attempt: LocalAttempt) -> dict[str, int]:
        """Returns an attempt's ports by name, and allocates them on the first call. Errors: OSError."""
        if not attempt.ports:
            taken = {port for other in self._attempts.values() for port in other.ports.values()}
            attempt.ports = {name: free_port(taken) for name in attempt.job.spec.ports}
        return attempt.ports

    def _variables(self, attempt: LocalAttempt) -> dict[str, str]:
        return {variable_of(name): str(port) for name, port in self._ports_of(attempt).items()}

    def _with_numbers(self, process: Process) -> Process:
        """Replaces the placeholders of named ports in a task's command line by the attempt's port numbers."""
        if process.role is not Role.COMMAND or process.attempt is None:
            return process
        return process._replace(argv=with_numbers(process.argv, self._ports_of(process.attempt)))
