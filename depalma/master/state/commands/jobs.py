"""What is done to jobs: submit, add, close, control, cancel, forget. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand
from depalma.master.state.pairs import Pairing
from depalma.model import JobSpec, Payload
from depalma.model.attempts.pilots import CallCounts
from depalma.model.submission.job_changes import JobChanges
from depalma.model.submission.sources import SourceGroup


class SubmitJob(LogCommand, frozen=True, tag="job.submit"):
    """Creates a job. Answers Applied(job id)."""

    request: str
    spec: JobSpec
    at: float


class SubmitGraph(LogCommand, frozen=True, tag="job.submit_graph"):
    """Creates jobs that wait for each other (`after` with a negative number names one of them), all or none.
    Answers Applied(their ids, in order)."""

    request: str
    specs: tuple[JobSpec, ...]
    at: float


class AddTasks(LogCommand, frozen=True, tag="job.add_tasks"):
    """Adds `count` tasks with packed `arguments` to an open job. Answers Applied(index of the first one)."""

    request: str
    job: int
    arguments: Payload
    count: int
    at: float
    sources: tuple[SourceGroup, ...] = ()


class AddFileTasks(LogCommand, frozen=True, tag="job.add_file_tasks"):
    """Gives a job that waits for them its `count` tasks, whose packed `arguments` are paths in `tree`.

    With a `problem`, it fails the job instead. A repeat is refused, since the job then waits no longer.
    """

    job: int
    tree: Payload
    arguments: Payload
    count: int
    at: float
    packed_from: str = ""
    problem: str = ""


class PairTasks(LogCommand, frozen=True, tag="job.pair_tasks"):
    """Gives a job that follows others by name its partners, and its tasks if it has none of its own.

    With a `problem`, it fails the job instead. A repeat is refused, since the job then waits no longer.
    """

    job: int
    pairing: Pairing
    at: float
    problem: str = ""


class CloseJob(LogCommand, frozen=True, tag="job.close"):
    """No more tasks will be added; the job ends when its tasks have."""

    request: str
    job: int
    at: float
    calls: CallCounts | None = None  #: of a job of pilots: how its calls have ended, if its program closes it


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
    #: What was cancelled because these jobs had failed waits again. Old rule: it stays cancelled.
    revives_dependents: bool = True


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

    request: str
    tasks: tuple[tuple[int, int], ...]  #: job and index
    at: float
    by: str = ""


class RemoveJobs(LogCommand, frozen=True, tag="job.remove"):
    """Frees the files, results and checkpoints of ended jobs. Answers Applied(those that were not removed before)."""

    request: str
    jobs: tuple[int, ...]
    at: float
    by: str = ""
    unless_kept: tuple[int, ...] = ()  #: those of `jobs` that are spared if they are kept, or a kept job has read them


class ForgetJobs(LogCommand, frozen=True, tag="job.forget"):
    """Drops finished jobs that the leader has chosen. Never drops a live or a kept one."""

    jobs: tuple[int, ...]
    at: float
    reason: str = ""  #: why results go that would have lasted; each job then gets an event


class PassTime(LogCommand, frozen=True, tag="time.pass"):
    """Fires at most `limit` of the timers that are due by the leader's time `at`. Answers Applied(how many did)."""

    at: float
    limit: int = 1000
