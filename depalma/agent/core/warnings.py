"""When an attempt is warned that it will be ended, and what its exit means afterwards. [pure]

An attempt is warned ahead if its job names a signal, or if it has asked `should_stop()`. For all others the SIGTERM
that ends them is the only warning.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from depalma.agent.core.events import LocalAttempt
from depalma.agent.monitor.messages import OWN_REQUEUE, SAVERS
from depalma.model import AttemptRef, Report
from depalma.model.checkpoints import with_checkpoint_problem
from depalma.model.exception_lines import exception_in
from depalma.model.signals import DEFAULT_WARNING_S

_SIGKILL, _SIGTERM = 9, 15
REQUEUE_ADVICE = "a save is safe if `depalmactl checkpoint` runs between it and the job's own `scontrol requeue`"


def signal_of(attempt: LocalAttempt) -> str:
    """Returns the signal that warns an attempt, as the monitor is told it; empty if the job names none."""
    spec = attempt.job.spec
    if spec.checkpoint and spec.warn_signal and ":" not in spec.warn_signal:
        return f"{SAVERS}:{spec.warn_signal}"
    return spec.warn_signal


def lead_time_s(attempt: LocalAttempt) -> float:
    """Returns how long before its end an attempt is to be warned; 0 if it would not notice."""
    spec = attempt.job.spec
    if not (spec.warn_signal or attempt.polls):
        return 0.0
    return spec.warn_before_s or DEFAULT_WARNING_S


def time_limit_lead_s(attempt: LocalAttempt) -> float:
    """Returns how long before its time limit an attempt is to be warned; 0 if it would not notice."""
    spec, lead_s = attempt.job.spec, lead_time_s(attempt)
    if not spec.warn_before_s or lead_s >= spec.timeout_s:
        return min(lead_s, spec.timeout_s / 2)  # A task that is warned at its start would never make progress.
    return lead_s


def is_near_time_limit(attempt: LocalAttempt, age_s: float) -> bool:
    """Returns whether the warning of its time limit is due."""
    lead_s = time_limit_lead_s(attempt)
    return lead_s > 0 and age_s >= attempt.job.spec.timeout_s - lead_s


def warned_members(attempts: Iterable[LocalAttempt]) -> tuple[tuple[AttemptRef, str], ...]:
    """Returns the members of jobs over several hosts whose signal has warned them of a move, each with the reason.

    Without a signal, the other members might notice no warning, and would be ended while this one still needs them.
    """
    return tuple(
        (attempt.ref, attempt.notice.reason)
        for attempt in attempts
        if attempt.notice is not None and attempt.notice.outcome == "moved"
        if attempt.job.spec.hosts and attempt.job.spec.warn_signal
    )


def _may_stop_early(attempt: LocalAttempt) -> bool:
    """Returns whether a task is written to leave its work unfinished when it is warned, by returning or with 0."""
    return attempt.polls or bool(attempt.job.spec.checkpoint or attempt.job.spec.resume_on_timeout)


def take_back_late_timeout(attempt: LocalAttempt, now: float) -> None:
    """Withdraws a timeout, or the warning of one, if the command had already exited by then.

    The monitor reports an exit late when it first has to move the command's files out of its container image.
    """
    if now - attempt.exited_ago_s >= attempt.undisturbed_until_s:
        return
    if attempt.forced_outcome == "timed_out":
        attempt.forced_outcome = attempt.reason = ""
    if attempt.notice is not None and attempt.notice.outcome == "timed_out":
        attempt.notice = None


def note_end(attempt: LocalAttempt) -> None:
    """Gives an attempt that has ended after a warning the outcome of which it was warned."""
    notice = attempt.notice
    if notice is None or not notice.heard or attempt.is_being_ended:
        return
    # A job that only asks for a signal before its time limit may still finish in time, as under Slurm.
    if notice.outcome != "timed_out" or _may_stop_early(attempt):
        attempt.forced_outcome, attempt.reason = notice.outcome, notice.reason


def commits_at_exit(attempt: LocalAttempt, report: Report) -> bool:
    """Returns whether the checkpoint directory is complete and wanted. `report` is the process's own outcome."""
    return _wants_commit(attempt, report) and not exit_problem(attempt, report)


def _wants_commit(attempt: LocalAttempt, report: Report) -> bool:
    """Returns whether the way an attempt has ended calls for committing its checkpoint, if the save is complete."""
    spec = attempt.job.spec
    if not attempt.keeps_checkpoints or report.error_code:
        return False
    if _was_told_to_end(attempt):
        return report.outcome == "succeeded" or bool(_deciding_exits(attempt, report))
    if spec.checkpoint_exit_code and report.exit_code == spec.checkpoint_exit_code:
        return True
    # Whoever fetches the checkpoint of a finished task expects its final state. Members of a gang finish at different
    # times, though, and the state of one that has finished does not go with that of one that was then evicted.
    return report.outcome == "succeeded" and not attempt.is_being_ended and (not spec.gang or spec.hosts > 0)


def _deciding_exits(attempt: LocalAttempt, report: Report) -> tuple[tuple[str, int], ...]:
    """Returns name and exit code of the processes that may have been saving (agent/monitor/save_watch.py)."""
    name = "the function" if attempt.job.is_function else "the command"
    return attempt.deciding_exits or (() if report.exit_code is None else ((name, report.exit_code),))


def has_died_of_own_requeue(attempt: LocalAttempt) -> bool:
    """Returns whether a command has requeued itself, and was ended before it could tell by an exit how it had saved."""
    return OWN_REQUEUE in attempt.deciding_exits


def exit_problem(attempt: LocalAttempt, report: Report) -> str:
    """Returns which exit prevents a commit, because it may have come in the middle of a save; empty if none does."""
    if not _wants_commit(attempt, report):
        return crash_after_warning(attempt, report)
    for name, code in _deciding_exits(attempt, report):
        if code == -_SIGKILL:
            return f"{name} was killed before it had ended (if it needs more time, see --grace and --signal)"
        # A command that went on to its own end after a signal of its user has dealt with the failures of its programs.
        if code in (0, attempt.job.spec.checkpoint_exit_code) or not _was_told_to_end(attempt):
            continue
        if has_died_of_own_requeue(attempt):
            return f"{name} may still have been writing; {REQUEUE_ADVICE}"
        if code == -_SIGTERM and not attempt.job.spec.warn_signal:
            return f"{name} died of SIGTERM (--signal USR1 warns only the processes that handle that signal)"
        return f"{name} died of signal {-code}" if code < 0 else f"{name} exited with {code}, not with 0"
    return ""


def crash_after_warning(attempt: LocalAttempt, report: Report) -> str:
    """Returns why an attempt that may have been saving has left nothing to commit; empty if it was not saving."""
    if not (attempt.keeps_checkpoints and _was_told_to_end(attempt)):
        return ""
    is_function = attempt.job.is_function
    has_heard_notice = attempt.notice is not None and attempt.notice.heard
    has_handled_sigterm = report.signal != _SIGTERM if is_function else bool(attempt.deciding_exits)
    if not (has_heard_notice or has_handled_sigterm):
        return ""
    if report.signal:
        return f"it died of signal {report.signal} instead of exiting after its warning"
    if is_function and report.exit_code is not None:
        return f"the function's process exited with {report.exit_code} before the function had ended"
    cause = report.error_code or exception_in(report.error) or "an error"
    return f"it failed after its warning, with {cause}"


def without_commit(report: Report, problem: str) -> Report:
    """Returns the report of an attempt whose last state was not committed. Such an attempt has not succeeded."""
    error, first_problem = with_checkpoint_problem(report.error, problem), report.checkpoint_problem or problem
    report = replace(report, error=error, exception=None, checkpoint_problem=first_problem)
    if report.outcome == "succeeded":  # The result is dropped, or it would be taken for the exception of the call.
        return replace(report, outcome="failed", error_code="bad_outputs", result=None)
    return report


def after_commit(attempt: LocalAttempt, report: Report, problem: str) -> Report:
    """Returns the report of an attempt whose checkpoint was committed at its exit, or (`problem`) was not."""
    if problem:
        # After the checkpoint exit code this stays a failure, or the same work would be done again for ever.
        return without_commit(report, problem)
    if _was_told_to_end(attempt) or report.outcome == "succeeded":
        return report
    error = f"exit code {report.exit_code}: it goes on from its checkpoint"
    return replace(report, outcome="moved", error=error, exception=None)


def _was_told_to_end(attempt: LocalAttempt) -> bool:
    return attempt.forced_outcome in ("moved", "timed_out", "cancelled", "failed")
