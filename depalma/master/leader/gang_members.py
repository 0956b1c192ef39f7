"""The leader's part in jobs over several hosts: the members' rendezvous, their warning, and the cause of a failure."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable, Iterator, Mapping

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.task_messages import TaskMessages
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue.gangs import gang_of, members
from depalma.model import AttemptRef, Report
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.attempts.rendezvous import Offer, next_step
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.output.progress import TaskSample
from depalma.model.protocols.agents import AskMember, GangIdle, MemberState, RendezvousOffer, RendezvousStep

_ANSWER_S = 5.0
_AGAIN_S = 0.25


class GangMembers:
    """Coordinates the members of gangs for one leader. A fail-over loses nothing: agents repeat offers and reports."""

    def __init__(self, context: LeaderContext, orders: TaskMessages, sessions: Mapping[str, AgentSession]) -> None:
        self._context = context
        self._orders = orders
        self._sessions = sessions
        self._moved_along: set[AttemptRef] = set()  #: members that got another's warning, which they only repeat

    async def take_offer(self, session: AgentSession, frame: RendezvousOffer) -> None:
        """Handles a gang member's offer in the rendezvous, the exchange by which the members start together.

        Once every member has made an offer, all are sent the next step. A member that repeats its offer may have missed
        the roster that ends the exchange, which is then fetched from another member.
        """
        ref, live = frame.attempt, self._live_members(frame.attempt)
        if ref not in live or (live[ref].host, live[ref].fence) != (session.host, frame.fence):
            return
        is_repeat = self._offer_of(ref, live[ref]) is not None
        session.offers = {other: each for other, each in session.offers.items() if self._live_members(other)}
        session.offers[ref] = frame
        offers = {other: offer for other, attempt in live.items() if (offer := self._offer_of(other, attempt))}
        if len(live) < self._context.state.jobs[ref[0]].spec.hosts:
            # The roster was lost on its way to this member, and another one has come and gone since.
            self._orders.take_back(session, ref, Fault(faults.NOT_READY), "it missed the start of its gang")
        elif len(offers) == len(live):
            step = next_step([attempt.host for attempt in live.values()], list(offers.values()))
            for other, attempt in live.items():
                del self._sessions[attempt.host].offers[other]
                self._sessions[attempt.host].send(RendezvousStep(other, frame.fence, step))
        elif is_repeat:
            # A member without an offer is not ready yet, or has got a roster that never came here.
            silent = next(other for other in live if other not in offers)
            state = await self._ask(silent, live[silent])
            if state is not None and state.roster is not None:
                session.send(RendezvousStep(ref, frame.fence, state.roster))

    def _offer_of(self, ref: AttemptRef, attempt: Attempt) -> Offer | None:
        """Returns the unanswered rendezvous offer of a member's current attempt, if it has made one."""
        frame = self._sessions[attempt.host].offers.get(ref) if attempt.host in self._sessions else None
        return frame.offer if frame is not None and frame.fence == attempt.fence else None

    def warn_others(self, session: AgentSession, ref: AttemptRef, reason: str) -> None:
        """Passes the warning of a member that will be moved on to the rest of its gang, since ranks save together."""
        live = self._live_members(ref)
        if ref not in live or live[ref].host != session.host or ref in self._moved_along:
            return
        reason = f"its gang has to move: task {ref[0]}.{ref[1]} on {session.host}: {reason}"
        self._moved_along = {other for other in self._moved_along if self._live_members(other)}
        for other, attempt in live.items():
            if other != ref and attempt.host in self._sessions:
                self._moved_along.add(other)
                self._orders.kill(self._sessions[attempt.host], [other], StopOrder("moved", reason, warn=True))

    def may_be_consequence(self, report: Report) -> bool:
        """Returns whether a report is of a failure that the end of another member may have caused."""
        is_crash = report.outcome == "failed" and report.error_code in ("", "unreachable")
        return is_crash and len(self._live_members((report.job, report.task, report.attempt))) > 1

    async def await_cause(self, session: AgentSession, report: Report) -> None:
        """Delays a member's failure until all other members' hosts have answered that they stay, or the gang has ended.

        A program crashes as soon as its peer is gone, long before that peer's host counts as lost. Were the crash
        recorded first, the job would fail instead of running again.
        """
        ref = report.job, report.task, report.attempt
        well = {ref}
        while self._sessions.get(session.host) is session:
            doubtful = {other: attempt for other, attempt in self._live_members(ref).items() if other not in well}
            states = await asyncio.gather(*(self._ask(*member) for member in doubtful.items()))
            well.update(other for other, state in zip(doubtful, states, strict=True) if state and not state.is_leaving)
            if well.issuperset(doubtful):
                return
            await asyncio.sleep(_AGAIN_S)

    async def _ask(self, ref: AttemptRef, attempt: Attempt) -> MemberState | None:
        """Asks a member's agent for the member's state. Returns None if the agent does not answer."""
        session = self._sessions.get(attempt.host)
        if session is not None:
            with contextlib.suppress(ConnectionError, TimeoutError):
                async with asyncio.timeout(_ANSWER_S):
                    answer = await session.ask(lambda request: AskMember(request, ref))
                    return answer if isinstance(answer, MemberState) else None
        return None

    def _live_members(self, ref: AttemptRef) -> dict[AttemptRef, Attempt]:
        """Returns the live attempts of the gang that `ref` belongs to, in the order of their ranks.

        It is empty if that attempt is over, its job does not span several hosts, or the gang is ending.
        """
        job_id, task, number = ref
        job = self._context.state.jobs.get(job_id)
        if job is None or not job.spec.hosts or task not in job.running or job.running[task].number != number:
            return {}
        if job.cancelled or job.gangs[gang_of(job, task)].ending:
            return {}
        indices = (job.first + position for position in members(job, gang_of(job, task)))
        return {(job_id, index, each.number): each for index in indices if (each := job.running.get(index))}


def idle_answers(state: ClusterState, samples: Iterable[TaskSample]) -> Iterator[GangIdle]:
    """Yields, for each idle gang member among one host's samples, for how long its whole gang has been idle.

    Their agents warn and end the members.
    """
    by_gang: dict[tuple[int, int], float | None] = {}
    for sample in samples:
        job = state.jobs.get(sample.job)
        if not sample.idle_s or job is None or not job.request.gang:
            continue
        gang = gang_of(job, sample.task)
        if (job.id, gang) not in by_gang:
            by_gang[job.id, gang] = _idle_s(state, job, gang)
        if (idle_s := by_gang[job.id, gang]) is not None:
            yield GangIdle((sample.job, sample.task, sample.attempt), idle_s)


def _idle_s(state: ClusterState, job: Job, gang: int) -> float | None:
    """Returns for how long all running members of a gang have been idle; None if that is not known for one of them."""
    samples, times = state.samples.get(job.id, {}), []
    for position in members(job, gang):
        attempt, sample = job.running.get(job.first + position), samples.get(job.first + position)
        if attempt is None:
            continue
        if sample is None or sample.attempt != attempt.number or sample.idle_s is None:
            return None
        times.append(sample.idle_s)
    return min(times, default=None)
