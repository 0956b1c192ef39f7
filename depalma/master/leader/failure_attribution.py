"""Tells a host's fault from a job's, by how the job fares elsewhere and how others fare on the host. [pure]

A broken host fails each task at once, and so is always free to take the next: it can use up the retries of a whole
queue. But a broken job looks just the same until it has run elsewhere. So there are two stages. *Suspicion* comes from
a streak of failures or a typical symptom; it only moves the task, and keeps that one job from the host. *Conviction*
takes the host out of service, and needs proof: tasks that failed on it have succeeded on other hosts. For tasks that
are not repeated, a long streak of failed jobs stands in for that. Counting failures alone would let one faulty job
take out every host. Each suspicion that proves wrong doubles the failures that the next one needs. See "Bad hosts" in
DESIGN.md.
"""

from __future__ import annotations

import builtins
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice
from math import inf
from typing import Literal, NamedTuple

from depalma.master.state.attempt_history import PastAttempt
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.task_states import SUCCEEDED
from depalma.model import Report
from depalma.model.attempts import faults

#: Failures in a row that raise suspicion: of different jobs, and of the tasks of one.
JOBS, TASKS = 3, 5
#: How long failures of different jobs count together.
WINDOW_S = 3600.0
#: An attempt that has run twice as long as one that failed, and this much more, has got past the failure.
OUTLIVES_S = 2.0
_MANY_JOBS = 3 * JOBS
_KEPT = 64
_MOST_DOUBLINGS = 4

Verdict = Literal["host", "job", "open"]
#: Attempts that fail later than this cannot burn through a queue, and are too expensive to repeat on suspicion.
QUICK_S = 30.0
_LAST_CHARACTERS = 500


class Cause(NamedTuple):
    """Why an attempt failed. `words` are shown to everybody, so they quote nothing."""

    words: str
    is_typical: bool = False  #: of bad hosts
    has_begun: bool = True  #: something of the user's may have run


HANGING = Cause("a file system that hangs", is_typical=True)
UNPREPARED = Cause("inputs or code that cannot be put there", is_typical=True, has_begun=False)
NO_ROOM = Cause("data that its disk has no room for", is_typical=True, has_begun=False)
_MISSING_PROGRAM = "a missing program or interpreter"
#: What other programs print on a bad host. Of their failures nothing but the text is known.
_SYMPTOMS = {
    "a full disk": ("No space left on device", "Disk quota exceeded"),
    "a read-only disk": ("Read-only file system",),
    "a broken mount or disk": ("Stale file handle", "Input/output error", "Transport endpoint is not connected"),
    "a missing library": ("cannot open shared object file", "version `GLIBC", "ModuleNotFoundError: "),
    "a failing GPU": (
        "no CUDA-capable device", "No CUDA GPUs", "CUDA driver", "CUDA unknown error", "uncorrectable ECC",
        "busy or unavailable", "Failed to initialize NVML", "No HIP GPUs",
    ),
}  # fmt: skip
_SIGILL = 4
_OF_RETURNS = {faults.UNPREPARED: UNPREPARED, faults.NO_ROOM: NO_ROOM}


def duration_s(report: Report) -> float:
    """Returns how long an attempt ran."""
    return 0.0 if report.started_at is None or report.finished_at is None else report.finished_at - report.started_at


def cause_of(report: Report, stderr: str = "") -> Cause | None:
    """Classifies a failed attempt by its fault, its error text, its stderr and its exit status.

    Returns None if the attempt did not fail, or failed by a limit or an input of its job, or by another task.
    """
    error, kind = report.error, report.fault.kind if report.fault else ""
    if report.outcome == "returned":
        return _OF_RETURNS.get(kind)
    if kind == faults.GPU_NEIGHBOUR:
        return None
    if report.outcome == "timed_out":
        return HANGING if kind == faults.HANGING else None
    if report.outcome != "failed" or (report.error_code not in ("", "host_mismatch") and kind != faults.LOST_OUTPUT):
        return None
    if report.error_code == "host_mismatch":
        return Cause("another version of Python", has_begun=False)
    has_begun = kind != faults.NOT_STARTED
    said = error[-_LAST_CHARACTERS:] + stderr[-_LAST_CHARACTERS:]
    for words, signs in _SYMPTOMS.items():
        if any(sign in said for sign in signs):
            return Cause(words, True, has_begun)
    if report.exit_code == 127:
        return Cause(_MISSING_PROGRAM, True, has_begun)
    if not has_begun:
        is_directory = error.startswith("working directory")
        return Cause("a missing working directory" if is_directory else "a program that cannot be started", True, False)
    if report.signal:
        return Cause(f"signal {report.signal}", report.signal == _SIGILL)
    if report.exit_code:
        return Cause(f"exit code {report.exit_code}")
    name = error.rstrip().rpartition("\n")[2].partition(":")[0]
    return Cause(name if name.endswith("Error") and hasattr(builtins, name) else "an error")


@dataclass(slots=True)
class Tally:
    """How one job fares on one host."""

    successes: int = 0
    failures: int = 0
    streak: int = 0  #: failures since the last success
    streak_since_s: float = 0.0
    pauses: int = 0  #: how often it was kept away since then
    is_at_fault: bool = False
    is_proven: bool = False

    @property
    def is_good(self) -> bool:
        """Whether failures are the exception here."""
        return self.streak < JOBS and self.successes >= 3 * self.failures


@dataclass(slots=True)
class JobRecord:
    """How a job fares on each host. It exists only once one of the job's attempts has failed."""

    on: defaultdict[str, Tally] = field(default_factory=lambda: defaultdict(Tally))
    times_cleared: int = 0  #: how often a host was wrongly blamed; each time doubles the failures that raise suspicion
    faulty_until_s: float = -inf  #: spares a look at every host for each report of a job that fails everywhere


@dataclass(slots=True)
class HostRecord:
    """How jobs fare on a host."""

    succeeded_s: float = -inf
    failed: dict[int, tuple[float, Cause]] = field(default_factory=dict)  #: the latest jobs, each when it first failed
    #: the jobs in `failed` whose failure is proven to be this host's fault
    proven: set[int] = field(default_factory=set)
    times_cleared: int = 0
    cleared_s: float = -inf
    released_s: float = -inf  #: the end of its last quarantine

    @property
    def is_on_trial(self) -> bool:
        """Whether nothing has succeeded since its quarantine."""
        return self.released_s > self.succeeded_s

    def failures(self, cause: Cause, since_s: float) -> dict[int, float]:
        """Returns the jobs that have failed on this host of this cause since `since_s`, each with the time."""
        return {job: at for job, (at, its) in self.failed.items() if at >= since_s and its.words == cause.words}

    def streak(self, cause: Cause, now: float) -> dict[int, float]:
        """Returns the jobs that have failed of this cause since the host's last success, within WINDOW_S."""
        return self.failures(cause, max(self.succeeded_s, now - WINDOW_S))


def past_attempts(job: Job, index: int) -> list[PastAttempt]:
    """Returns the earlier attempts of a task."""
    history = job.histories.get(index - job.first)
    return history.attempts if history is not None else []


def hosts_at_fault(job: Job, index: int) -> list[str]:
    """Returns the hosts that were blamed for earlier attempts of a task, once for each such attempt."""
    return [past.host for past in past_attempts(job, index) if past.fault is not None and past.fault.blames_host]


class FailureAttribution:
    """The failures and successes that one leader has seen, by job and by host. Times are of the leader's own clock."""

    def __init__(self) -> None:
        self.jobs: dict[int, JobRecord] = {}
        self.hosts: defaultdict[str, HostRecord] = defaultdict(HostRecord)

    def record_of(self, job: Job) -> JobRecord:
        """Returns a job's record, which is created at its first failure.

        Successes are not counted until then, so a new record is seeded from the state: with the job's latest successes,
        and with the hosts that were blamed for its attempts.
        """
        if (record := self.jobs.get(job.id)) is not None:
            return record
        record = self.jobs[job.id] = JobRecord()
        position = len(job.states)
        for _ in range(min(_KEPT, job.tally[SUCCEEDED])):
            position = job.states.rfind(SUCCEEDED, 0, position)
            if ended := job.outcome(job.first + position):
                record.on[ended.host].successes += 1
        for position in islice(reversed(job.histories), _KEPT):
            for host in hosts_at_fault(job, job.first + position):
                record.on[host].is_at_fault = not record.on[host].successes
        return record

    def note_failure(self, job: Job, host: str, cause: Cause, now: float) -> None:
        """Counts an attempt that failed soon after its start, both in the job's record and in the host's."""
        tally, record = self.record_of(job).on[host], self.hosts[host]
        tally.failures += 1
        tally.streak += 1
        if tally.streak == 1:
            tally.streak_since_s = now
        if tally.streak == 1 or job.id not in record.failed:
            record.failed[job.id] = now, cause
            record.proven.discard(job.id)
        # Keep the earliest failures unless they are stale: their jobs are the first to run elsewhere, and so to give
        # proof.
        if len(record.failed) > _KEPT:
            oldest, (at, _) = next(iter(record.failed.items()))
            is_stale = at < max(record.succeeded_s, now - WINDOW_S) or oldest not in self.jobs
            dropped = oldest if is_stale else list(record.failed)[_KEPT // 2]
            del record.failed[dropped]
            record.proven.discard(dropped)

    def note_success(self, job: Job, index: int, host: str) -> None:
        """Counts a task's success on a host, for a job that has had failures, and ends the suspicion of that host.

        The success also proves the fault of the hosts on which the same task failed earlier, unless this host has had
        failures of the same cause.
        """
        on = self.jobs[job.id].on
        tally = on[host]
        tally.successes += 1
        tally.streak = tally.pauses = 0
        tally.is_at_fault = tally.is_proven = False
        for past in past_attempts(job, index):
            failure = self.hosts[past.host].failed.get(job.id)
            # What fails on both hosts and then succeeds is flaky.
            if failure and not self.hosts[host].failures(failure[1], failure[0] - OUTLIVES_S):
                on[past.host].is_proven = True
                self.hosts[past.host].proven.add(job.id)

    def clear_suspicion(self, job: Job, index: int, host: str, now: float) -> list[str]:
        """Notes that a task has failed by its own fault on `host`, and clears the hosts blamed for it earlier.

        A wrong suspicion doubles the number of failures that the next one needs. Returns the cleared hosts.
        """
        record = self.record_of(job)
        cleared = []
        for other in hosts_at_fault(job, index):
            tally, its = record.on[other], self.hosts[other]
            if other != host and tally.is_at_fault and not tally.is_proven:
                tally.is_at_fault, tally.streak = False, 0
                record.times_cleared = min(_MOST_DOUBLINGS, record.times_cleared + 1)
                failure = its.failed.pop(job.id, None)
                if failure and failure[1].has_begun:  # a typing error that is tried twice has cost nothing
                    its.times_cleared, its.cleared_s = min(_MOST_DOUBLINGS, self._doublings(its, now) + 1), now
                cleared.append(other)
        return cleared

    @staticmethod
    def _doublings(record: HostRecord, now: float) -> int:
        """Returns how often a host's threshold of suspicion is doubled, because it was lately blamed wrongly."""
        return record.times_cleared if now < record.cleared_s + WINDOW_S else 0

    def streak_since(self, host: str, cause: Cause, now: float) -> float | None:
        """Returns since when different jobs fail of a cause on a host; None if they are too few for suspicion.

        For a host on probation, one failure is enough.
        """
        record = self.hosts[host]
        if record.is_on_trial:
            return record.released_s - WINDOW_S
        # A host that lacks one library still runs the jobs that do not need it.
        failures = record.failures(cause, now - WINDOW_S) if cause.is_typical else record.streak(cause, now)
        return min(failures.values()) if len(failures) >= JOBS << self._doublings(record, now) else None

    def verdict(
        self,
        job: Job,
        host: str,
        cause: Cause,
        others: Iterable[Host],
        now: float,
        *,
        outlived_at: float,
        is_second_host: bool,
        has_queue: bool,
    ) -> Verdict:
        """Returns whose fault a noted failure seems to be; `open` if attempts on other hosts are about to tell.

        `others`: the hosts on which the job could run instead. `outlived_at`: an attempt that was assigned before this
        time of the wall clock has got past the failure. `is_second_host`: another host was blamed for the same task.
        """
        record = self.record_of(job)
        tally, since_s = record.on[host], self.streak_since(host, cause, now)
        # Suspicion needs a streak of this job's tasks, a typical symptom, or a streak of different jobs.
        has_streak = tally.streak >= (TASKS * (2 if tally.successes else 1)) << record.times_cleared
        has_streak = has_streak or (tally.is_at_fault and job.total > 1)
        is_hint = cause.is_typical and not (record.times_cleared or is_second_host)
        if not (has_streak or is_hint or since_s is not None) or (
            now < record.faulty_until_s and not tally.is_at_fault
        ):
            return "job"
        good = [other for other in others if other.name not in record.on or record.on[other.name].is_good]
        for other in good:
            # Earlier successes say nothing of a job that has just begun to fail everywhere.
            is_current = job.id not in other.by_job or self.hosts[other.name].succeeded_s > tally.streak_since_s
            if (record.on[other.name].successes and is_current) or _outlives(other, outlived_at, job.id):
                return "host"
        if any(job.id in other.by_job for other in good):
            return "open"
        # The job keeps failing on more hosts than are left to try.
        if sum(each.streak >= TASKS for each in record.on.values()) > max(1, len(good)):
            record.faulty_until_s = now + 1.0
            return "job"
        # The job has been tried on none of the good hosts.
        if is_hint and not cause.has_begun and any(other.used < other.slots for other in good):
            return "host"
        well = (other for other in good if not self.hosts[other.name].streak(cause, now))
        if has_streak or since_s is None:
            return "host" if has_streak and any(well) else "job"
        is_urgent = has_queue or len(self.hosts[host].streak(cause, now)) >= _MANY_JOBS
        return self._by_other_jobs(well, since_s, outlived_at, is_urgent=is_urgent)

    def _by_other_jobs(self, others: Iterable[Host], since_s: float, outlived_at: float, *, is_urgent: bool) -> Verdict:
        """Judges a host on which different jobs have failed since `since_s`, by whether the other hosts work meanwhile.

        A success on another host blames this one. A host that merely runs long tasks does so only if `is_urgent`, so
        that a user who debugs a job on the one free host is not made to wait for those tasks.
        """
        verdict: Verdict = "job"
        for other in others:
            is_at_work = _outlives(other, outlived_at)
            if self.hosts[other.name].succeeded_s >= since_s - OUTLIVES_S or (is_at_work and is_urgent):
                return "host"
            if other.attempts and not is_at_work:
                verdict = "open"
        return verdict

    def note_unprovable(self, job: Job, host: str, cause: Cause) -> None:
        """Notes suspicion from a task that is not repeated unasked, and so may never succeed elsewhere as proof.

        A long streak of failed jobs, during which another host had a success, counts as proof instead.
        """
        record = self.hosts[host]
        failures = record.failures(cause, record.succeeded_s)
        if len(failures) >= _MANY_JOBS and any(its.succeeded_s > min(failures.values()) for its in self.hosts.values()):
            record.proven.add(job.id)

    def conviction(self, host: str, hosts: int) -> str:
        """Returns why a host is to be quarantined; empty if too few failures are proven to be its fault.

        Proofs from before the host's last success are discarded. `hosts` is the number of connected hosts.
        """
        record = self.hosts[host]
        jobs = sorted(job for job in record.proven & record.failed.keys() if record.failed[job][0] > record.succeeded_s)
        record.proven = set(jobs)
        if len(jobs) < (1 if record.is_on_trial else JOBS):
            return ""
        since_s, cause = record.failed[jobs[0]]
        # If most hosts fail in this way, the jobs need what few hosts have, such as a directory on their user's own
        # machine.
        if 2 * sum(bool(its.failures(cause, since_s - 60)) for its in self.hosts.values()) > hosts:
            return ""
        named = f"job{'s' * (len(jobs) > 1)} {', '.join(map(str, jobs[:JOBS]))}"
        return f"{named} failed here with {cause.words}, unlike elsewhere"

    def release(self, host: str, now: float) -> None:
        """Ends a host's quarantine and forgets its failures. It is on probation until its next success."""
        self.hosts[host] = HostRecord(released_s=now)


def _outlives(host: Host, at: float, job: int | None = None) -> bool:
    """Returns whether a host runs a started attempt (of `job`, if given) that was assigned by the wall time `at`."""
    return any(
        attempt.started_at is not None and attempt.assigned_at <= at and job in (None, ref[0])
        for ref, attempt in host.attempts.items()
    )
