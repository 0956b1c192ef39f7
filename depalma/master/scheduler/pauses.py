"""What is not placed for a while because it has just failed: a task anywhere, or a job on a host. [pure]"""

from __future__ import annotations

from heapq import heappop, heappush
from math import inf

#: In the place of a position: the pause holds for every task of the job.
ALL_TASKS = -2


class JobPauses:
    """The pauses of one job."""

    def __init__(self) -> None:
        self.positions: dict[int, float] = {}  #: until when each of these tasks waits
        self.hosts: dict[str, tuple[float, str]] = {}  #: where none of its tasks goes: until when, and why


class Pauses:
    """The pauses that one leader has ordered, by its own clock."""

    def __init__(self) -> None:
        self.by_job: dict[int, JobPauses] = {}
        self._ends: list[tuple[float, int, int, str]] = []  #: heap of time, job, and position or host

    def pause_task(self, job: int, position: int, until_s: float) -> None:
        """Keeps a task in the queue until a time, which replaces the end of an earlier pause."""
        self.by_job.setdefault(job, JobPauses()).positions[position] = until_s
        if until_s < inf:
            heappush(self._ends, (until_s, job, position, ""))

    def keep_away(self, job: int, host: str, until_s: float, why: str) -> None:
        """Places no task of the job on the host until `until_s`."""
        self.by_job.setdefault(job, JobPauses()).hosts[host] = until_s, why
        heappush(self._ends, (until_s, job, -1, host))

    def let_back(self, job: int, host: str) -> None:
        """Ends a job's pause on a host early."""
        if job in self.by_job:
            self.by_job[job].hosts.pop(host, None)

    def hosts_of(self, job: int) -> dict[str, str]:
        """Returns the hosts that a job is kept from, each with the reason."""
        return {host: why for host, (_, why) in self.by_job[job].hosts.items()} if job in self.by_job else {}

    def expire(self, now: float) -> set[str]:
        """Removes the pauses of failed tasks and jobs that are over by `now`.

        Returns the hosts on which a job's pause has ended, and `""` among them if the pause of a task has.
        """
        ended = set()
        while self._ends and self._ends[0][0] <= now:
            _, job, position, host = heappop(self._ends)
            if (pauses := self.by_job.get(job)) is None:
                continue
            ended.add(host)
            if pauses.positions.get(position, inf) <= now:
                del pauses.positions[position]
            if host in pauses.hosts and pauses.hosts[host][0] <= now:
                del pauses.hosts[host]
            if not (pauses.positions or pauses.hosts):
                del self.by_job[job]
        return ended
