"""The programs whose calls skip the log: their jobs of pilots, whether they live, and when they give way.

None of this is replicated. A new leader finds the jobs in the state, and counts each program's silence anew.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Iterable, Mapping
from math import inf

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.scheduler.giving_way import hosts_to_leave
from depalma.master.state.cluster_state import Changes
from depalma.master.state.commands import CloseJob
from depalma.master.state.jobs import Job
from depalma.master.state.steps import Steps
from depalma.model import AttemptRef
from depalma.model.attempts.pilots import program_of
from depalma.model.protocols.agents import GiveWay
from depalma.model.protocols.blobs import Introduction

#: After the pilots of a job were told to give way, its next ones are left alone for this long.
QUIET_S = 1.0


class Program:
    """One client with `durable=False`."""

    def __init__(self) -> None:
        self.jobs: dict[int, Job] = {}  #: those that have not ended
        self.heard_s = -inf  #: when it last polled, or submitted a job
        self.polls = 0  #: how many of its requests wait
        self.has_news = asyncio.Event()
        self.introductions: dict[str, asyncio.Task[Introduction]] = {}  #: by host, until a poll takes them
        self.prolonged_s: dict[str, float] = {}  #: by host, when its admission there was last prolonged


class Programs:
    """The programs that this leader knows of, by the user whose token they have and their names."""

    def __init__(self, context: LeaderContext) -> None:
        self._context = context
        self._programs: dict[tuple[str, str], Program] = {}
        self._by_job: dict[int, Program] = {}
        self._gave_way: dict[int, tuple[float, Job | None]] = {}  #: by job: when it last did, and to which job
        self._slots: dict[str, int] = {}
        self.slots = 0  #: of all hosts that are up
        self.is_leading = False

    def begin(self) -> None:
        """Takes over the programs that have jobs in the state."""
        self.is_leading = True
        self.changed(Changes(set(self._context.state.jobs), set(self._context.state.hosts)))

    def end(self) -> None:
        """Ends all polls, so that their programs turn to the next leader."""
        self.is_leading = False
        self._wake_all()

    def heard(self, submitter: str, name: str) -> Program:
        """Returns a program, and notes that it lives. `submitter` is empty for the shared token."""
        program = self._programs.get((submitter, name)) or self._programs.setdefault((submitter, name), Program())
        program.heard_s = self._context.clock()
        return program

    def jobs_of(self, submitter: str, name: str) -> Iterable[Job]:
        """Returns the jobs of a program that have not ended."""
        program = self._programs.get((submitter, name))
        return program.jobs.values() if program is not None else ()

    def changed(self, changes: Changes) -> None:
        """Follows the jobs of pilots and the number of slots, and wakes the polls that this concerns."""
        state = self._context.state
        for job_id in changes.jobs:
            job, program = state.jobs.get(job_id), self._by_job.get(job_id)
            if job is None or job.is_final:
                if program is not None:
                    del self._by_job[job_id], program.jobs[job_id]
                    self._gave_way.pop(job_id, None)
            elif program is None and job.spec.pilots_of:
                program = self._by_job[job_id] = self.heard(job.submitted_by, program_of(job.spec))
                program.jobs[job_id] = job
            if program is not None:
                program.has_news.set()
        before = self.slots
        for name in changes.hosts:
            self.slots -= self._slots.pop(name, 0)
            if (host := state.hosts.get(name)) is not None and host.shown_state == "up":
                self.slots += self._slots.setdefault(name, host.slots)
        if self.slots != before:
            self._wake_all()

    def _wake_all(self) -> None:
        for program in self._programs.values():
            program.has_news.set()

    @property
    def have_jobs(self) -> bool:
        """Whether any job of pilots has not ended."""
        return bool(self._by_job)

    def give_way(self, sessions: Mapping[str, AgentSession], passed: Container[int]) -> Steps[None]:
        """Tells agents which pilots are to end after their running call. The jobs in `passed` do not wait for room."""
        context = self._context
        for job in [program.jobs[job_id] for job_id, program in self._by_job.items()]:
            if not job.counted or self._is_left_alone(job):
                continue
            hosts, rival = hosts_to_leave(context.state, job, passed, context.wall())
            by_host: dict[str, list[AttemptRef]] = {host: [] for host in hosts if host in sessions}
            for index, attempt in job.running.items() if by_host else ():
                if attempt.host in by_host:
                    by_host[attempt.host].append((job.id, index, attempt.number))
            for host, pilots in sorted(by_host.items()):
                sessions[host].send(GiveWay(tuple(pilots)))
                self._gave_way[job.id] = context.clock(), rival
            yield

    def _is_left_alone(self, job: Job) -> bool:
        """Returns whether a job has given way too recently to do so again.

        That is over early once the job that it gave way to has started, so that the next one starts as promptly. But
        not between two jobs of pilots, which could then take a slot from each other forever without running a call.
        """
        at_s, rival = self._gave_way.get(job.id, (-inf, None))
        is_served = rival is not None and not (rival.ready or rival.spec.pilots_of)
        return self._context.clock() < at_s + QUIET_S and not is_served

    def close_abandoned(self) -> list[CloseJob]:
        """Returns the log commands that close the open jobs of programs which have been silent for a lease.

        Such a program is forgotten once its jobs have ended.
        """
        context, commands = self._context, []
        since_s = context.clock() - context.config.settings.lease_s
        for key, program in list(self._programs.items()):
            if program.heard_s < since_s and not program.polls:
                commands += [
                    CloseJob(f"abandoned:{job.id}:{context.state.version}", job.id, context.wall())
                    for job in program.jobs.values()
                    if job.open
                ]
                if not program.jobs:
                    del self._programs[key]
        return commands
