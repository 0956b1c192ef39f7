"""The jobs and attempts that an agent knows, and the way of each outcome until it is committed. [pure]"""

from __future__ import annotations

from collections import OrderedDict

import msgspec

from depalma.agent.core import events as ev
from depalma.agent.core import outcomes
from depalma.agent.core.events import Action, LocalAttempt, LocalJob
from depalma.agent.core.needs import Need, needs_of_job
from depalma.model import AttemptRef, Payload, Report
from depalma.model.attempts.faults import Fault
from depalma.model.output.tail import not_kept
from depalma.model.protocols.agents import (
    JobTemplate,
)
from depalma.model.task_states import CUT_SHORT_STATES, DONE_STATES, OWN_ENDS

#: Job templates that are remembered without any attempt here: the leader sends each only once per connection.
_IDLE_JOBS = 10_000
#: Attempts that are remembered after their report was committed, so that a repeated order does not start them again.
_REMEMBERED = 20_000
_OUTPUT_LOST = not_kept("its agent ended before it had handed it over")


class AttemptBook:
    """An attempt is in `attempts` until it has a report, then in `pending`, and at last only remembered."""

    def __init__(self, python: str, actions: list[Action]) -> None:
        self._python = python
        self._actions = actions
        self.jobs: dict[int, LocalJob] = {}
        self.attempts: dict[AttemptRef, LocalAttempt] = {}
        self.uploading: dict[AttemptRef, Report] = {}
        self.provisional: dict[AttemptRef, Report] = {}  #: what is on disk for them, in case this agent dies first
        self.ready_reports: list[Report] = []  #: collected until the end of the event
        self.pending: dict[AttemptRef, Report] = {}  #: reported, and not known to be committed
        self._remembered: OrderedDict[AttemptRef, None] = OrderedDict()
        self._released: list[AttemptRef] = []  #: outliving commands that have ended during this event

    def clear(self) -> None:
        """Forgets everything, at the end of an incarnation."""
        for known in (self.jobs, self.attempts, self.uploading, self.provisional, self.pending, self._remembered):
            known.clear()
        self.ready_reports.clear()

    def is_new(self, ref: AttemptRef) -> bool:
        """Returns whether an attempt is unknown here, so that its assignment is no duplicate."""
        return not (ref in self.attempts or ref in self.pending or ref in self._remembered)

    def learn_job(self, template: JobTemplate, need_kinds: tuple[type[Need], ...]) -> None:
        """Stores or updates a job's template. If too many are stored, the oldest without attempts are evicted."""
        if template.job in self.jobs:
            self.jobs[template.job].follow(template)
            return
        spec = template.spec
        problem = ""
        if spec.kind == "function" and spec.python and spec.python != self._python:
            problem = f"HostMismatch: made by Python {spec.python}, this host runs Python {self._python}"
        self.jobs[template.job] = LocalJob(template, needs_of_job(template, need_kinds), problem)
        if len(self.jobs) > _IDLE_JOBS:
            for number in [number for number, job in self.jobs.items() if not job.has_attempts][: _IDLE_JOBS // 10]:
                del self.jobs[number]

    def forget_idle_jobs(self) -> None:
        """Drops the templates of the jobs without attempts."""
        for number in [number for number, job in self.jobs.items() if not job.has_attempts]:
            del self.jobs[number]

    def drop(self, attempt: LocalAttempt) -> None:
        """Forgets an attempt that no executor has any more."""
        del self.attempts[attempt.ref]
        attempt.job.attempt_count -= 1
        if attempt.outliving is not None:
            self._released.append(attempt.ref)

    def report_unstarted(
        self, attempt: LocalAttempt, outcome: str, reason: str, code: str = "", fault: Fault | None = None
    ) -> None:
        """Ends an attempt that never started."""
        self.drop(attempt)
        if outcome != "forget":
            report = outcomes.bare_report(attempt, outcome, reason)
            self.ready_reports.append(msgspec.structs.replace(report, error_code=code, fault=fault))

    def report_or_upload(self, attempt: LocalAttempt, report: Report, *, agent_stops: bool) -> None:
        """Reports an attempt that is over, once the masters have everything that the report names."""
        result = report.result if report.result is not None and report.result.digest else Payload()
        due = report.tail is not None and report.tail.is_due
        directory = report.directory if report.directory is not None and report.directory.is_due else None
        # `keep` is looked at only now, since it can be set late, and must not change where and how a task starts.
        is_done = report.outcome in DONE_STATES
        stores_left = is_done and attempt.job.spec.keep and not attempt.outputs and directory is not None
        outputs = attempt.outputs if is_done else ()
        blames = outcomes.may_be_neighbours_fault(attempt, report)
        checks_reads = report.outcome == "succeeded" and bool(attempt.argument.stamps)
        if not (result.digest or outputs or due or directory or attempt.exit_version or blames or checks_reads):
            self.drop(attempt)
            self.ready_reports.append(outcomes.with_notes(attempt, report))
            return
        attempt.state = "uploading"
        self.uploading[attempt.ref] = report
        # After a planned move, the next attempt writes the outputs anew. A machine that shuts down is no such move.
        is_superseded = report.outcome == "moved" and attempt.job.spec.restartable and not agent_stops
        named = () if is_superseded else attempt.outputs
        commits = bool(attempt.exit_version)
        may_lack = bool(attempt.job.spec.gang) or report.outcome in CUT_SHORT_STATES
        self._actions.append(
            ev.Upload(
                attempt.ref,
                result.digest,
                result.size_bytes,
                outputs,
                due,
                directory,
                commits,
                named,
                may_lack,
                blames,
                stores_left,
                checks_reads,
            )
        )
        # A failed commit makes a success a failure, and a good one makes the checkpoint exit code a move.
        commit_decides = commits and report.outcome in OWN_ENDS
        if not (result.digest or outputs or stores_left or commit_decides or checks_reads):
            # Its outcome is certain: if this agent dies now, its monitor reports it, and only the output is lost.
            tail = _OUTPUT_LOST if due else report.tail
            provisional = msgspec.structs.replace(outcomes.with_notes(attempt, report), tail=tail)
            self.provisional[attempt.ref] = provisional
            self._actions.append(ev.KeepReports((provisional,), send=False))

    def uploaded(self, attempt: LocalAttempt, event: ev.Uploaded) -> None:
        """Reports an attempt whose upload has ended."""
        report = outcomes.after_upload(attempt, self.uploading.pop(attempt.ref), event)
        self.provisional.pop(attempt.ref, None)
        self.ready_reports.append(outcomes.with_notes(attempt, report))
        self.drop(attempt)

    def give_up_upload(self, attempt: LocalAttempt) -> None:
        """Forgets an attempt that uploads, without a report."""
        self.uploading.pop(attempt.ref, None)
        self.provisional.pop(attempt.ref, None)
        self.drop(attempt)

    def on_files_stored(self, event: ev.FilesStored, now: float) -> None:
        """Releases an outliving command once its files are uploaded, since no later agent has to repeat the upload."""
        attempt = self.attempts.get(event.attempt)
        if attempt is not None and attempt.outliving is not None:
            attempt.outliving = None
            self._actions.append(ev.Release(attempt.ref))

    def keep_reports(self, *, send: bool) -> None:
        """Has the reports of this event stored, and then releases the outliving commands that have ended."""
        if self.ready_reports:
            reports = tuple(self.ready_reports)
            self.ready_reports.clear()
            for report in reports:
                self.pending[report.job, report.task, report.attempt] = report
            self._actions.append(ev.KeepReports(reports, send=send))
        while self._released:  # after their reports are on disk
            self._actions.append(ev.Release(self._released.pop()))

    def committed(self, ref: AttemptRef) -> None:
        """Drops a report that the masters have committed.

        The attempt is remembered against a duplicate assignment, except a returned one, which may be assigned again.
        """
        report = self.pending.pop(ref, None)
        if report is not None and report.outcome != "returned":
            self.remember(ref)

    def remember(self, ref: AttemptRef) -> None:
        """Remembers a finished attempt, so that a duplicate of its assignment does not start it again."""
        self._remembered[ref] = None
        while len(self._remembered) > _REMEMBERED:
            self._remembered.popitem(last=False)  # a plain dict would scan past all that were deleted before
