"""When an attempt is warned that it will be ended. `outcomes.py` says what its exit means afterwards. [pure]

An attempt is warned ahead if its job names a signal, or if it has asked `should_stop()`. For all others the SIGTERM
that ends them is the only warning.
"""

from __future__ import annotations

from collections.abc import Iterable

from depalma.agent.core.events import LocalAttempt
from depalma.agent.monitor.messages import WARNING
from depalma.model import AttemptRef
from depalma.model.attempts.signals import DEFAULT_WARNING_S


def signal_of(attempt: LocalAttempt) -> str:
    """Returns the signal that warns an attempt, as the monitor is told it; empty if the job names none."""
    named = attempt.job.spec.warn_signal
    return f"{WARNING}:{named}" if named and ":" not in named else named


def is_warned_by_sigterm(attempt: LocalAttempt) -> bool:
    """Returns whether the SIGTERM that ends an attempt is its warning: it can resume, and has heard no other."""
    spec, has_heard = attempt.job.spec, attempt.notice is not None and attempt.notice.heard
    return bool(spec.checkpoint or spec.resume_on_timeout) and not has_heard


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
    if notice.outcome != "timed_out" or _may_stop_early(attempt) or attempt.was_terminated:
        attempt.forced_outcome, attempt.reason = notice.outcome, notice.reason
