"""The dispatch loop: plans assignments, proposes them, and sends the committed ones to the agents.

Only one round is in flight, so that no task is planned twice and the order of the queue holds. Under load a round has
many tasks, and hosts have tasks ahead that last until the next round.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping

from msgspec.structs import replace

from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.host_capacity import HostCapacity
from depalma.master.leader.programs import Programs
from depalma.master.leader.waiting_tasks import WaitingTasks
from depalma.master.scheduler import dispatcher
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.first_tasks import FirstTasks
from depalma.master.scheduler.preemption import preemptions
from depalma.master.state.commands import (
    AddTasks,
    Applied,
    AssignOutcome,
    AssignTasks,
    FinishTasks,
    RetireWorkers,
    SubmitJob,
)
from depalma.master.state.steps import Steps
from depalma.model import AttemptRef
from depalma.model.attempts.stop_order import StopOrder

log = logging.getLogger(__name__)

#: Most tasks of one round; this limits the size of a log entry and how long planning blocks the event loop.
ROUND_LIMIT = 2_000
#: Planning may take TASK_S of processor time for each assigned task; more than that is limited to one part in SHARE of
#: the leader's time, by pauses.
TASK_S = 20e-6
SHARE = 5
#: The longest pause between two rounds, and the shortest that is worth it.
PAUSE_S = 0.2
LEAST_PAUSE_S = 1e-3
#: How often to check whether a host is still busy with other programs.
RETRY_S = 1.0


class DispatchLoop:
    """Assigns queued tasks to hosts while this master leads."""

    def __init__(
        self, context: LeaderContext, sessions: AgentSessions, host_capacity: HostCapacity, programs: Programs
    ) -> None:
        self._context = context
        self._programs = programs
        self._host_capacity = host_capacity
        self._hosts_busy = False  #: a host or a GPU is busy with other programs
        self._sessions = sessions
        self._waiting = WaitingTasks(context, sessions)
        self._first_tasks = FirstTasks()
        self._wake = asyncio.Event()

    def wake(self) -> None:
        """Starts a round: jobs, hosts or capacity have changed."""
        has_work = self._context.state.ready or self._waiting.need_a_look or self._programs.have_jobs
        if has_work or not self._host_capacity.is_current:
            self._wake.set()

    def first_assignments(self, command: SubmitJob | AddTasks, authenticated: bool = False) -> list[AssignTasks]:
        """Plans the first tasks of a submission, so that they can be assigned in the same log entry.

        Returns nothing if other tasks are queued, which they must not overtake, or if the job is paused after failures.
        """
        context = self._context
        if context.state.ready or (
            isinstance(command, AddTasks) and command.job in self._sessions.review.pauses.by_job
        ):
            return []
        return self._first_tasks.plan(context.state, self._host_capacity.now(), command, context.term, authenticated)

    def next_assignments(self, command: FinishTasks) -> list[AssignTasks]:
        """Plans the task that waits for a reported result, to be assigned in the same log entry as the report."""
        context = self._context
        if not context.state.dependents.results.by_job or self._sessions.review.pauses.by_job:
            return []
        return self._first_tasks.plan_next(context.state, self._host_capacity.now(), command, context.term)

    def send_first_assignment(self, command: AssignTasks, outcome: object) -> None:
        """Sends the agent those tasks of an applied first assignment that the state has accepted."""
        if isinstance(outcome, Applied) and isinstance(outcome.value, AssignOutcome) and outcome.value.accepted:
            self._send_to(command.host, command.incarnation, outcome.value.accepted, at_once=True)

    async def run(self) -> None:
        """Runs rounds until cancelled."""
        context = self._context
        while True:
            await self._wait_for_change()
            began_s, spent_s = context.clock(), context.spent()
            retirements: list[RetireWorkers] = []
            commands = await context.compute(self._plan(retirements))
            tasks = sum(len(refs) for command in commands for _, refs in dispatcher.parts(command))
            # Processor time beyond the allowance for the assigned tasks is made up for by a pause.
            wasted_s = context.spent() - spent_s - TASK_S * tasks
            if commands and await self._commit(commands):
                self.wake()  # for tasks beyond the round's limit, and those that came meanwhile
            if retirements:
                await asyncio.gather(*map(self._retire, retirements))
            if self._waiting.abandoned:
                await self._waiting.cancel_abandoned()
            await self._pause(began_s + SHARE * wasted_s)

    def _plan(self, retirements: list[RetireWorkers]) -> Steps[list[dispatcher.Assignment]]:
        """Returns the assignments of one round; if there are none, ends tasks to make room for jobs that preempt.

        It also tells agents which tasks wait for nested jobs and which pilots give way, and appends to `retirements`
        the log commands that end kept workers whose resources are needed.
        """
        context = self._context
        hosts = self._host_capacity.now()
        self._hosts_busy = self._host_capacity.busy
        self._waiting.look(hosts)
        nested = self._waiting.are_uncounted
        commands = yield from dispatcher.plan_in_steps(
            context.state,
            hosts,
            context.rates.mean_s,
            context.wall(),
            context.term,
            ROUND_LIMIT,
            nested=nested,
            retirements=retirements,
            bytes_per_s=self._sessions.orders.data_locations.bytes_per_s,
            pauses=self._sessions.review.pauses.by_job,
        )
        if not commands and context.state.ready.preempting:
            self._preempt(hosts)
        if self._programs.have_jobs:
            # If a job has got a task in this round, the next round shows whether it still lacks room.
            placed = {ref[0] for command in commands for _, refs in dispatcher.parts(command) for ref in refs}
            yield from self._programs.give_way(
                self._sessions.by_host, placed.union(self._sessions.review.pauses.by_job)
            )
        return commands

    async def _retire(self, command: RetireWorkers) -> None:
        """Proposes to retire kept workers whose resources other jobs need."""
        log.info("%d kept workers on host %s yield to other jobs", len(command.workers), command.host)
        with contextlib.suppress(NotLeader, OutcomeUnknown, Rejected):  # the next round decides again
            await self._context.execute(command)

    async def _pause(self, until_s: float) -> None:
        """Rate-limits planning: sleeps until `until_s`, but for PAUSE_S at most.

        With very many hosts, or jobs that fit no free host, every commit would otherwise cause an expensive round that
        assigns little. After a pause, one round covers many changes.
        """
        pause_s = min(PAUSE_S, until_s - self._context.clock())
        if pause_s >= LEAST_PAUSE_S:
            await asyncio.sleep(pause_s)

    async def _wait_for_change(self) -> None:
        """Waits until the loop is woken.

        While queued tasks may be waiting for a host that other programs keep busy, it also returns after RETRY_S,
        since no event signals the end of that.
        """
        timeout_s = RETRY_S if self._hosts_busy and self._context.state.ready else None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._wake.wait()
        self._wake.clear()

    def _preempt(self, hosts: Mapping[str, HostOffer]) -> None:
        """Ends tasks of lower priority for jobs that preempt; these are reported as `moved` and run again."""
        sessions = self._sessions.by_host
        told = {
            ref
            for name in hosts
            if name in sessions
            for ref, outcome in sessions[name].killed
            if outcome != "returned"  # a started task is not returned
        }
        for each in preemptions(self._context.state, hosts, told, self._sessions.review.pauses.by_job):
            session = sessions.get(each.host)
            if session is not None:
                log.info("%d tasks on host %s: %s", len(each.refs), each.host, each.reason)
                session.preempted_for.update(dict.fromkeys(each.refs, each.for_job))
                self._sessions.orders.kill(session, each.refs, StopOrder("moved", each.reason, warn=True))

    async def _commit(self, commands: list[dispatcher.Assignment]) -> bool:
        """Proposes a round's assignments and sends the accepted ones. Returns whether there were any."""
        proposed = [replace(c, nested=True) for c in commands] if self._waiting.are_uncounted else commands
        outcomes = await asyncio.gather(*(self._context.execute(c) for c in proposed), return_exceptions=True)
        any_accepted = False
        for command, outcome in zip(commands, outcomes, strict=True):
            if isinstance(outcome, NotLeader | OutcomeUnknown | Rejected):
                # A refused assignment is planned again. An unknown one is settled by the agent's next hello.
                for host, refs in dispatcher.parts(command):
                    log.info("assignment of %d tasks to %s: %s", len(refs), host, outcome)
                    if isinstance(outcome, OutcomeUnknown):
                        self._reconnect(host)
                continue
            if isinstance(outcome, BaseException):
                raise outcome
            any_accepted |= self._send(command, outcome.value)
        return any_accepted

    def _send(self, command: dispatcher.Assignment, value: object) -> bool:
        """Sends the agents the attempts of an applied assignment that the state has accepted.

        Returns whether there were any.
        """
        if not isinstance(value, AssignOutcome):
            raise TypeError(f"{type(command).__name__} answered {value!r}")
        if value.refused:
            log.info("refused: %s", value.refused[:3])
        if isinstance(command, AssignTasks):
            self._send_to(command.host, command.incarnation, value.accepted)
        elif value.accepted:
            for part in command.parts:
                self._send_to(*part)
        return bool(value.accepted)

    def _send_to(self, host: str, incarnation: str, refs: tuple[AttemptRef, ...], *, at_once: bool = False) -> None:
        """Sends assignments without waiting: an argument may come from a master that hangs, and neither other jobs nor
        the other members of a gang should wait for it."""
        session = self._sessions.by_host.get(host)
        if session is not None and session.incarnation == incarnation:
            self._host_capacity.note_assigned(session)
            if not (at_once and len(refs) == 1 and self._sessions.orders.assign_at_once(session, refs[0])):
                self._sessions.assign(session, refs)

    def _reconnect(self, host: str) -> None:
        """Closes the agent's connection: its next hello settles whether the assignment was committed."""
        session = self._sessions.by_host.get(host)
        if session is not None:
            session.close()
