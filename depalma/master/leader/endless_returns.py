"""Fails a task that keeps coming back to the queue by faults which use no retry. [pure]"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from depalma.master.state.attempt_history import Setbacks
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import suits
from depalma.master.state.task_states import SUCCEEDED
from depalma.model import Report
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault

#: With the growing pauses between them, so many attempts take some minutes, which outlasts elections and restarts.
MOST_SETBACKS = 20
#: A host that has not been tried may be busy or down for days. The task waits for that host no longer than this.
LONGEST_S = 7 * 86_400.0


class EndlessReturns:
    """The faults for which one leader has given up tasks."""

    def __init__(self) -> None:
        #: by job: the fault of the last such task, and how many tasks of the job had succeeded by then
        self.by_job: dict[int, tuple[Fault | None, int]] = {}

    def failure(self, job: Job, report: Report, setbacks: Setbacks, hosts: Iterable[Host], at: float) -> Report | None:
        """Returns the report rewritten as a final failure if the task has come back to the queue too often; else None.

        Once one task was given up, the job's other tasks fail at their first setback with the same fault, unless a task
        has succeeded meanwhile.
        """
        evidence = report.fault, job.tally[SUCCEEDED]
        if _is_hopeless(job, report, setbacks, hosts, at):
            self.by_job[job.id] = evidence
            why = f"it came back to the queue {setbacks.count} times in a row"
        elif self.by_job.get(job.id) == evidence:  # Otherwise each task of a large array would take minutes to fail.
            why = "another task of its job kept coming back to the queue for the same cause"
        else:
            return None
        error = f"given up, because {why}: " + report.error.rstrip().rpartition("\n")[2]
        fault = replace(report.fault or Fault(), is_final=True)
        code = (
            "bad_inputs" if fault.kind in (faults.UNPREPARED, faults.NO_ROOM, faults.SOURCE_AWAY) else report.error_code
        )
        return replace(report, outcome="failed", error=error, error_code=code, result=None, fault=fault)


def _is_hopeless(job: Job, report: Report, setbacks: Setbacks, hosts: Iterable[Host], at: float) -> bool:
    """Returns whether to give up a task that keeps coming back to the queue without using a retry.

    It must have had MOST_SETBACKS such returns, and have either tried every suitable host or waited LONGEST_S.
    """
    if setbacks.count < MOST_SETBACKS:
        return False
    if at - setbacks.since >= LONGEST_S:
        return True
    if report.fault is not None and report.fault.kind in (faults.NO_ROOM, faults.SOURCE_AWAY):
        return False  # A host may come back, or have room once its tasks have ended, which missing_data.py waits for.
    return all(host.name in setbacks.hosts for host in hosts if host.facts and suits(job.request, host))
