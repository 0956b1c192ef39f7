"""An assignment that shares the log entry of its submission, on its way to the agent.

The order for a lone task is made while the followers write the entry, and leaves before the leader has applied it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from depalma.consensus import Action, InvariantBroken
from depalma.leader.agent_session import AgentSession
from depalma.leader.agent_sessions import AgentSessions
from depalma.leader.context import LeaderContext
from depalma.model import AttemptRef
from depalma.model.protocol import Assignment
from depalma.state.commands import AddTasks, Applied, AssignOutcome, AssignTasks, SubmitJob
from depalma.state.commands.origin import Origin
from depalma.state.queries.foresight import first_attempt


@dataclass(slots=True)
class FirstAssignment:
    """`command` is proposed right after `submission`; `send` gives accepted attempts to a host's incarnation."""

    context: LeaderContext
    sessions: AgentSessions
    send: Callable[[str, str, tuple[AttemptRef, ...]], None]
    submission: SubmitJob | AddTasks
    origin: Origin | None
    command: AssignTasks
    sent: AssignOutcome | None = None  #: the outcome that the agent was sent ahead of the state

    def foresee(self) -> Action | None:
        """Returns what sends the order, if it is certain that the state will accept both commands."""
        command, session = self.command, self.sessions.by_host.get(self.command.host)
        if session is None or session.incarnation != command.incarnation:
            return None
        if (first := first_attempt(self.context.state, self.submission, self.origin, command)) is None:
            return None
        bare = Assignment(first.job.id, first.task, 1, first.fence)
        order = self.sessions.orders.at_once(session, first.job, bare, first.arguments, 0)
        return None if order is None else partial(self._send_ahead, session, order, first.fence)

    def _send_ahead(self, session: AgentSession, order: Action, fence: int) -> None:
        if self.sessions.by_host.get(session.host) is session:
            order()
            self.sent = AssignOutcome(self.command.tasks, fence)

    def applied(self, outcome: object, error: BaseException | None) -> None:
        """Takes the answer to the command. Errors: InvariantBroken, which stops this master."""
        if error is not None:
            return  # leadership is over: the agent's hello to the next leader settles it
        value = outcome.value if isinstance(outcome, Applied) else None
        if self.sent is not None:
            if value != self.sent:
                raise InvariantBroken(f"an agent was sent {self.sent}, but the state says {outcome}")
        elif isinstance(value, AssignOutcome) and value.accepted:
            self.send(self.command.host, self.command.incarnation, value.accepted)
