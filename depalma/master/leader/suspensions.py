"""Tells agents which of their jobs are suspended.

Each message lists all suspended jobs. It is sent first on every connection and after each change, which corrects
whatever an agent has missed or was told by another leader.
"""

from __future__ import annotations

from collections.abc import Mapping

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.task_messages import TaskMessages
from depalma.model.protocols.agents import Suspended


class Suspensions:
    """Sends the suspended jobs to the agents while this master leads."""

    def __init__(self, context: LeaderContext, orders: TaskMessages, by_host: Mapping[str, AgentSession]) -> None:
        self._context = context
        self._orders = orders
        self._by_host = by_host
        self._told: set[int] = set()  #: all jobs that some agent was told about

    def begin(self, session: AgentSession) -> None:
        """Sends the suspended jobs to a newly connected agent, even if there are none: an earlier leader may have told
        it otherwise."""
        jobs = self._context.state.jobs
        here = self._context.state.hosts[session.host].by_job
        session.suspended = {job for job in here if jobs[job].suspension is not None}
        self._tell(session)

    def changed(self, job_id: int) -> None:
        """Informs the agents of a changed job. Cheap if the job is not suspended, as nearly all are."""
        job = self._context.state.jobs.get(job_id)
        if job is not None and job.suspension is not None:
            for host in {attempt.host for attempt in job.running.values()}:
                session = self._by_host.get(host)
                if session is not None and job_id not in session.suspended:
                    session.suspended.add(job_id)
                    self._tell(session)
        elif job_id in self._told:
            self._told.discard(job_id)
            for session in self._by_host.values():
                if job_id in session.suspended:
                    session.suspended.discard(job_id)
                    self._tell(session)

    def _tell(self, session: AgentSession) -> None:
        """Sends an agent the whole list of its suspended jobs."""
        self._told |= session.suspended
        jobs = tuple(sorted(session.suspended))
        session.send(Suspended(self._orders.next_order(), self._context.term, jobs))
