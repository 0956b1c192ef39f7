"""Finds what has made no progress for long: hosts along the code log, and open jobs. [pure]"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job


class LaggingHosts:
    """Remembers since when each connected host has been stuck behind the newest entry, by the leader's own clock.

    A host that makes progress does not count as lagging, however far behind it is. One that makes none is marked after
    `lag_s`, and gets no tasks any more after `kick_s`. A new leader starts counting from zero.
    """

    def __init__(self, lag_s: float, kick_s: float) -> None:
        self._lag_s = lag_s
        self._kick_s = kick_s
        self._stuck: dict[str, tuple[int, float]] = {}  #: host → its code index, and since when it has had it

    def late(self, hosts: Mapping[str, Host], newest: int, now: float) -> Iterator[tuple[str, str, bool]]:
        """Yields (host, reason, whether to kick it out) for lagging hosts for which the state does not say so yet."""
        behind = {name: host for name, host in hosts.items() if host.code_index < newest}
        for name in self._stuck.keys() - behind.keys():
            del self._stuck[name]
        for name, host in behind.items():
            index, since = self._stuck.get(name, (-1, now))
            if index != host.code_index:
                self._stuck[name] = (host.code_index, now)
                continue
            stuck_s = now - since
            lag = host.lag
            why = lag.reason if lag is not None else f"has not acknowledged entry {host.code_index + 1}"
            if stuck_s >= self._kick_s and (lag is None or not lag.kicked):
                yield name, why, True
            elif stuck_s >= self._lag_s and lag is None:
                yield name, why, False


class IdleJobs:
    """Remembers since when each open job has been idle, so that it can be closed.

    A client that was killed never closes its executor's job. A new leader counts from its own first look, so a
    fail-over can only delay the closing.
    """

    def __init__(self, idle_s: float) -> None:
        self._idle_s = idle_s
        self._seen: dict[int, tuple[int, float]] = {}  #: job → its number of tasks, and since when it has been idle

    def over(self, jobs: Iterable[Job], now: float) -> list[int]:
        """Returns the jobs that have been idle for at least `idle_s`."""
        seen: dict[int, tuple[int, float]] = {}
        due = []
        for job in jobs:
            if not job.open or job.is_final:
                continue
            counts = job.counts()
            if counts.queued or counts.running:
                continue
            total, since = self._seen.get(job.id, (-1, now))
            since = since if total == counts.total else now
            seen[job.id] = (counts.total, since)
            if now - since >= self._idle_s:
                due.append(job.id)
        self._seen = seen
        return due
