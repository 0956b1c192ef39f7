"""The programs whose calls skip the log: their jobs of pilots, whether they live, and their admission to hosts.

None of this is replicated. A new leader finds the jobs in the state, and counts each program's silence anew.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from math import inf

from depalma.master.leader.context import LeaderContext
from depalma.master.state.cluster_state import Changes
from depalma.master.state.commands import CloseJob
from depalma.master.state.jobs import Job
from depalma.model.attempts.pilots import program_of
from depalma.model.protocols.blobs import Introduction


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
