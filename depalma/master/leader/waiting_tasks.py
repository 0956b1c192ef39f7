"""The leader's part in nested work: it tells agents which tasks wait, and knows whether limits may leave them out."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.context import LeaderContext
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.lent_slots import is_limited, waiting_tasks
from depalma.master.state.commands import CancelJobs
from depalma.master.state.queue.nested_jobs import WaitingTask
from depalma.model import AttemptRef
from depalma.model.protocols.agents import Waiting


class WaitingTasks:
    """Tracks the running tasks that wait for jobs which they have submitted, and tells their agents."""

    def __init__(self, context: LeaderContext, sessions: AgentSessions) -> None:
        self._context = context
        self._sessions = sessions
        self._hosts: set[str] = set()  #: where tasks waited at the last look
        self._tasks: list[WaitingTask] = []  #: those of the last look
        #: open jobs of executors whose task was cancelled
        self.abandoned: set[int] = set()
        #: Limits and quotas count one of the waiting tasks. They must not, so this round proposes `nested` assignments.
        self.are_uncounted = False

    @property
    def need_a_look(self) -> bool:
        """Whether `look` has work: tasks wait for their own jobs, or did so at its last call."""
        state = self._context.state
        return bool(self._hosts or self.abandoned or state.nested.waiting(state.jobs, state.hosts))

    def look(self, offers: Mapping[str, HostOffer]) -> None:
        """Tells agents which of their tasks wait for nested jobs, and finds the executors of cancelled tasks.

        Call this before each round of dispatch: an agent has to know that a slot is free before it gets a task for it.
        """
        state = self._context.state
        waiting = waiting_tasks(state, offers)
        if not (waiting or self._hosts):
            return
        for task in (*self._tasks, *waiting):  # it may have been cancelled and have ended since the last look
            job, index = task.job, task.ref[1]
            if job.is_cancelled(index) or job.state_of(index) == "cancelled":
                children = (state.jobs[child] for child in task.children.jobs)
                self.abandoned.update(child.id for child in children if child.open and child.spec.kind == "function")
        self._tasks = waiting
        # A child may bring a limit for a tag that its parent has.
        self.are_uncounted = any(
            is_limited(state, task.job)
            or (task.job.spec.tags and any(j.spec.limits for j in task.children.ready.values()))
            for task in waiting
        )
        by_host: dict[str, list[AttemptRef]] = {}
        for task in waiting:
            by_host.setdefault(task.host, []).append(task.ref)
        for host in sorted(self._hosts | by_host.keys()):
            session, refs = self._sessions.by_host.get(host), tuple(by_host.get(host, ()))
            if session is not None and session.waiting != refs:
                session.waiting = refs
                session.send(Waiting(self._sessions.orders.next_order(), self._context.term, refs))
        self._hosts = set(by_host)

    async def cancel_abandoned(self) -> None:
        """Cancels the open jobs of executors whose parent task was cancelled, as Ctrl-C would in a program."""
        context = self._context
        jobs = tuple(sorted(job for job in self.abandoned if job in context.state.jobs))
        with suppress(NotLeader, OutcomeUnknown, Rejected):  # the next round tries again
            await context.execute(CancelJobs("", jobs, context.wall(), "its cancelled parent task"))
            self.abandoned.clear()
