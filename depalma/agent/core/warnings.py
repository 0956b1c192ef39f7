"""When an attempt is warned that it will be ended, and what its exit means afterwards. [pure]

An attempt is warned ahead if its job names a signal, or if it has asked `should_stop()`. For all others the SIGTERM
that ends them is the only warning.
"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.agent.core.events import LocalAttempt
from depalma.model import Report
from depalma.model.signals import DEFAULT_WARNING_S

_CLEAN_EXIT_NEEDED = "no checkpoint was committed at its end, since it did not exit with 0"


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
        return min(lead_s, spec.timeout_s / 2)  # a task that is warned at its start would never get on
    return lead_s


def is_near_time_limit(attempt: LocalAttempt, age_s: float) -> bool:
    """Returns whether the warning of its time limit is due."""
    lead_s = time_limit_lead_s(attempt)
    return lead_s > 0 and age_s >= attempt.job.spec.timeout_s - lead_s


def can_free_gpu(attempt: LocalAttempt) -> bool:
    """Returns whether an attempt has a GPU, and can go on elsewhere from a checkpoint."""
    return bool(attempt.argument.gpus and attempt.job.spec.checkpoint and attempt.job.spec.restartable)


def _may_stop_early(attempt: LocalAttempt) -> bool:
    """Returns whether a task is written to leave its work unfinished when it is warned, by returning or with 0."""
    return attempt.polls or bool(attempt.job.spec.checkpoint or attempt.job.spec.resume_on_timeout)


def note_end(attempt: LocalAttempt) -> None:
    """Gives an attempt that has ended after a warning the outcome of which it was warned."""
    notice = attempt.notice
    if notice is None or not notice.heard or attempt.is_being_ended:
        return
    # A job that only asks for a signal before its time limit may still finish in time, as under Slurm.
    if notice.outcome != "timed_out" or _may_stop_early(attempt):
        attempt.forced_outcome, attempt.reason = notice.outcome, notice.reason


def commits_at_exit(attempt: LocalAttempt, report: Report) -> bool:
    """Returns whether the checkpoint directory is complete and wanted. `report` is the process's own outcome.

    Any other exit may have come in the middle of saving: a wrapper exits with 143 when its program was killed.
    """
    spec = attempt.job.spec
    if not attempt.keeps_checkpoints or report.error_code:
        return False
    if spec.checkpoint_exit_code and report.exit_code == spec.checkpoint_exit_code:
        return True
    if _was_told_to_end(attempt):
        return report.outcome == "succeeded" or report.exit_code == 0
    # Whoever fetches the checkpoint of a finished task expects its final state. Members of a gang finish at different
    # times, though, and the state of one that has finished does not go with that of one that was then evicted.
    return report.outcome == "succeeded" and not attempt.is_being_ended and (not spec.gang or spec.hosts > 0)


def with_exit_note(attempt: LocalAttempt, report: Report) -> Report:
    """Returns the report of an attempt that was told to end; it says so if its exit code has prevented a commit."""
    if attempt.keeps_checkpoints and not attempt.commits_at_exit and report.exit_code:
        return replace(report, error=f"{report.error}; {_CLEAN_EXIT_NEEDED}")
    return report


def after_commit(attempt: LocalAttempt, report: Report, problem: str) -> Report:
    """Returns the report of an attempt whose checkpoint was committed at its exit, or (`problem`) was not."""
    if problem:
        # After the checkpoint exit code this stays a failure, or the same work would be done again for ever.
        return replace(report, error=f"{report.error}; its checkpoint was not committed: {problem}".removeprefix("; "))
    if _was_told_to_end(attempt) or report.outcome == "succeeded":
        return report
    return replace(report, outcome="moved", error=f"exit code {report.exit_code}: it goes on from its checkpoint")


def _was_told_to_end(attempt: LocalAttempt) -> bool:
    return attempt.forced_outcome in ("moved", "timed_out", "cancelled", "failed")
