"""What the end of an attempt means for its checkpoint (docs/adr/0073). [pure]

Nothing here judges files. A bad version is harmless, since the task goes back from it (state/resumption.py).
"""

from __future__ import annotations

from signal import SIGKILL, SIGTERM, Signals

from msgspec.structs import replace

from depalma.agent.core.events import LocalAttempt
from depalma.model import Report
from depalma.model.checkpoints import EXIT, SIGNAL, with_checkpoint_problem
from depalma.model.output_lines import exception_in

#: The limits that the cluster enforces by a signal. A full scratch directory may have cut any file, though.
_KILLING_LIMITS = ("memory_limit", "cpu_time_limit", "process_limit", "output_limit")


def version_at_exit(attempt: LocalAttempt, report: Report) -> tuple[str, str]:
    """Returns the origin of the version that an attempt leaves, or else why a save that it was asked for is dropped.

    Both may be empty. `report` is the process's own outcome.
    """
    spec = attempt.job.spec
    if not spec.checkpoint or attempt.forced_outcome == "lost":
        return "", ""
    code = report.exit_code if attempt.system_exit is None else attempt.system_exit
    if not report.error_code and (report.outcome == "succeeded" or code in (0, spec.checkpoint_exit_code or 0)):
        # Members of a gang finish at different times, and a final state does not go with that of an evicted member.
        is_alone = spec.gang and not spec.hosts and not attempt.is_being_ended
        return "" if is_alone else EXIT, ""
    if attempt.follows_rank_0:  # However it has ended, it must not cost what rank 0 saves.
        return SIGNAL, ""
    is_killed_by_limit = report.error_code in _KILLING_LIMITS
    if not (attempt.is_being_ended or is_killed_by_limit) or "scratch_limit" in (attempt.limit_code, report.error_code):
        return "", ""
    if not attempt.has_planned_version:
        return SIGNAL, ""
    if report.signal == SIGKILL and attempt.grace_s and not report.error_code:
        return "", "it was killed before it had ended (see --grace and --signal)"
    if is_killed_by_limit or _has_died_of_its_signal(attempt, report):
        return "", ""  # It has not tried to save.
    if report.signal:
        return "", f"it died of signal {report.signal} after its warning"
    if code is not None and not report.error_code:
        return "", f"it exited with {code} after its warning, not with 0"
    return "", f"it failed after its warning, with {report.error_code or exception_in(report.error) or 'an error'}"


def _has_died_of_its_signal(attempt: LocalAttempt, report: Report) -> bool:
    """Returns whether a task had no handler for the signal that it was sent."""
    warning = Signals[f"SIG{attempt.job.spec.warn_signal.rpartition(':')[2] or 'TERM'}"]
    return attempt.was_terminated or report.signal in (SIGTERM, SIGKILL, warning)


def without_version(report: Report, problem: str) -> Report:
    """Returns the report of an attempt whose last state was not kept. Such an attempt has not succeeded."""
    error, first_problem = with_checkpoint_problem(report.error, problem), report.checkpoint_problem or problem
    report = replace(report, error=error, exception=None, checkpoint_problem=first_problem)
    if report.outcome == "succeeded":  # The result is dropped, or it would be taken for the exception of the call.
        return replace(report, outcome="failed", error_code="bad_outputs", result=None)
    return report


def after_version(attempt: LocalAttempt, report: Report, problem: str) -> Report:
    """Returns the report of an attempt whose last state has become a version, or (`problem`) has not."""
    if problem:
        # After the checkpoint exit code this stays a failure, or the same work would be done again for ever.
        return without_version(report, problem)
    wants_to_go_on = report.exit_code and report.exit_code == attempt.job.spec.checkpoint_exit_code
    if attempt.is_being_ended or attempt.exit_version != EXIT or not wants_to_go_on:
        return report
    error = f"exit code {report.exit_code}: it goes on from its checkpoint"
    return replace(report, outcome="moved", error=error, exception=None)
