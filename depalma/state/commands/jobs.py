"""What is done to jobs: submit, add, close, control, cancel, forget. [pure]"""

from __future__ import annotations

from depalma.model import JobSpec, Payload
from depalma.model.features import Capability
from depalma.model.job_changes import JobChanges
from depalma.model.jobs import submission_level
from depalma.model.sources import SourceGroup
from depalma.state.commands.base import LogCommand


class SubmitJob(LogCommand, frozen=True, tag="job.submit"):
    """Creates a job. Answers Applied(job id)."""

    request: str
    spec: JobSpec
    at: float

    def needed_level(self) -> int:
        """Returns the feature level that all masters need to understand the options of this spec."""
        return submission_level(self.spec)


class SubmitGraph(LogCommand, frozen=True, tag="job.submit_graph"):
    """Creates jobs that wait for each other (`after` with a negative number names one of them), all or none.
    Answers Applied(their ids, in order)."""

    request: str
    specs: tuple[JobSpec, ...]
    at: float

    def needed_level(self) -> int:
        """Returns the feature level that all masters need to understand the options of all these specs."""
        return max(map(submission_level, self.specs), default=self.since)


class AddTasks(LogCommand, frozen=True, tag="job.add_tasks"):
    """Adds `count` tasks with packed `arguments` to an open job. Answers Applied(index of the first one)."""

    request: str
    job: int
    arguments: Payload
    count: int
    at: float
    sources: tuple[SourceGroup, ...] = ()

    def needed_level(self) -> int:
        """Returns the feature level that all masters need: a higher one if the tasks take other tasks' results."""
        return Capability.RESULTS_AS_INPUTS if self.sources else self.since


class CloseJob(LogCommand, frozen=True, tag="job.close"):
    """No more tasks will be added; the job ends when its tasks have."""

    request: str
    job: int
    at: float


class HoldJobs(LogCommand, frozen=True, tag="job.hold"):
    """Starts no further task of these jobs until ReleaseJobs. Running tasks go on. Answers Applied(newly held jobs)."""

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""


class ReleaseJobs(LogCommand, frozen=True, tag="job.release"):
    """Ends HoldJobs, and `hold` of a submission. Answers Applied(jobs that were held)."""

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""


class SuspendJobs(LogCommand, frozen=True, tag="job.suspend"):
    """Stops the running tasks of these jobs, and starts none, until ResumeJobs. Answers Applied(newly
    suspended jobs)."""

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""
    reason: str = ""


class ResumeJobs(LogCommand, frozen=True, tag="job.resume"):
    """Ends SuspendJobs: what was stopped goes on. Answers Applied(jobs that were suspended)."""

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""


class RetryJobs(LogCommand, frozen=True, tag="job.retry"):
    """Queues the tasks that failed, timed out or were lost again, with all of their retries. A job that had ended is
    live again. Answers Applied(jobs that had such tasks)."""

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""
    changes: JobChanges | None = None  #: for the jobs that have tasks to run afterwards
    cancelled: bool = False  #: a cancelled job runs again too, instead of being refused

    def needed_level(self) -> int:
        """Returns the feature level that all masters need: a higher one to change jobs or to rerun cancelled ones."""
        if self.changes:
            return self.changes.needed_level()
        return Capability.JOB_CHANGES if self.cancelled else self.since


class RetryWithDependents(RetryJobs, frozen=True, tag="job.retry_with_dependents"):
    """Also lets the jobs and tasks wait again that were cancelled because these had failed. It is a kind of its own, so
    that logs of earlier releases give the state that they gave."""

    since = Capability.RETRY_OF_DEPENDENTS


class SetJobs(LogCommand, frozen=True, tag="job.set"):
    """Changes the given fields of live jobs; None leaves a field alone. Running tasks stay on their hosts. Answers
    Applied(changed jobs). A change of `keep` alone also applies to jobs that have ended.
    """

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""
    priority: int | None = None
    name: str | None = None
    tags: tuple[str, ...] | None = None
    changes: JobChanges | None = None

    def needed_level(self) -> int:
        """Returns the feature level that all masters need, which depends on the fields in `changes`."""
        return self.changes.needed_level() if self.changes else self.since


class CancelJobs(LogCommand, frozen=True, tag="job.cancel"):
    """Queued tasks are cancelled now, those on a host are to be killed there. Answers Applied(jobs that were live)."""

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""


class CancelTasks(LogCommand, frozen=True, tag="task.cancel"):
    """Cancels single tasks, each with its gang. Answers Applied(places in `tasks` of those that had ended already).
    These are usually the fewer, which matters because the answer is cached for an hour.
    """

    since = Capability.TASK_CANCELLATION

    request: str
    tasks: tuple[tuple[int, int], ...]  #: job and index
    at: float
    by: str = ""


class RemoveJobs(LogCommand, frozen=True, tag="job.remove"):
    """Frees the files, results and checkpoints of ended jobs. Answers Applied(those that were not removed before)."""

    since = Capability.JOB_REMOVAL

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""


class ForgetJobs(LogCommand, frozen=True, tag="job.forget"):
    """Drops finished jobs that the leader has chosen. Never drops a live or a kept one."""

    jobs: tuple[int, ...]
    at: float
    reason: str = ""  #: why results go that would have lasted; each job then gets an event

    def needed_level(self) -> int:
        """Returns the feature level that all masters need: a higher one if a `reason` is to be recorded in events."""
        return Capability.LASTING_RESULTS if self.reason else self.since


class PassTime(LogCommand, frozen=True, tag="time.pass"):
    """Fires at most `limit` of the timers that are due by the leader's time `at`. Answers Applied(how many did)."""

    at: float
    limit: int = 1000
