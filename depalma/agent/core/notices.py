"""Warns running attempts, and ends them once their time to save, or their time limit, is over. [pure]"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from depalma.agent.core import events as ev
from depalma.agent.core import warnings
from depalma.agent.core.events import Action, LocalAttempt
from depalma.agent.core.execution import Execution
from depalma.agent.core.warning_text import as_warning
from depalma.model import AttemptRef
from depalma.model.attempts.stop_order import StopOrder

#: Attempts that run longer than this are reported as started.
ANNOUNCE_AFTER_S = 0.2


class Notices:
    """Gives the warnings. `warnings.py` says how early they come, and by which signal."""

    def __init__(
        self, attempts: Mapping[AttemptRef, LocalAttempt], execution: Execution, actions: list[Action]
    ) -> None:
        self._attempts = attempts
        self._execution = execution
        self._actions = actions

    def stop(self, attempt: LocalAttempt, order: StopOrder, now: float) -> None:
        """Carries out an order of the leader or of a feature."""
        self.evict(attempt, order.outcome, order.reason, warnings.lead_time_s(attempt) if order.warn else 0.0, now)

    def evict(self, attempt: LocalAttempt, outcome: str, reason: str, lead_s: float, now: float) -> None:
        """Ends an attempt `lead_s` after warning it, or at once if it gets no warning time or does not run.

        An earlier warning is only ever shortened. `LetSave` lets the attempt run meanwhile even if it is suspended.
        """
        if not lead_s or not self._execution.is_running(attempt) or attempt.is_being_ended:
            self._execution.end(attempt, outcome, reason)
        elif attempt.notice is None or now + lead_s < attempt.notice.end_s:
            self._warn(attempt, ev.Notice(outcome, reason, now + lead_s))
            self._actions.append(ev.LetSave(attempt.ref))

    def _warn(self, attempt: LocalAttempt, notice: ev.Notice) -> None:
        """Warns a running attempt that it will be ended, so that it can save its work.

        The `notice` has the outcome to report and the time of the end. The job's warning signal, if it names one, is
        sent at most once. A worker is marked for replacement, and a command's description for the next agent is
        updated.
        """
        executor, signal = self._execution.executors.by_id[attempt.executor], warnings.signal_of(attempt)
        heard_before = attempt.notice is not None and attempt.notice.heard
        attempt.notice = msgspec.structs.replace(notice, heard=heard_before or bool(signal))
        executor.outdated |= executor.is_worker  # after `LetSave`, its next task could not be suspended
        self._execution.let_outlive(executor)  # The next agent must not take the exit that follows for a success.
        if signal and not heard_before:  # A second signal could interrupt the saving.
            self._actions.append(ev.Signal(attempt.ref, signal))

    def check_time_limit(self, attempt: LocalAttempt, age_s: float, now: float) -> None:
        """Ends an attempt that has reached its time limit, or warns one that is near it."""
        limit_s = 0.0 if attempt.is_between_calls else attempt.job.spec.timeout_s
        if attempt.notice is None and not attempt.forced_outcome:
            # An exit may be reported late. If it came before this time, `take_back_late_timeout` withdraws the timeout.
            attempt.undisturbed_until_s = now
        if limit_s and age_s >= max(limit_s, ANNOUNCE_AFTER_S) and not attempt.forced_outcome:
            self._execution.end(attempt, "timed_out", f"ran longer than its limit of {limit_s:g} s")
        elif limit_s and not attempt.should_stop and warnings.is_near_time_limit(attempt, age_s):
            self._warn(attempt, ev.Notice("timed_out", f"stopped at the warning of its limit of {limit_s:g} s"))

    def on_polled(self, event: ev.Polled, now: float) -> None:
        """Notes that a task calls `should_stop()`, and so has heard any pending warning."""
        attempt = self._attempts.get(event.attempt)
        if attempt is not None and self._execution.is_running(attempt):
            attempt.polls = True
            if attempt.notice is not None:
                attempt.notice = msgspec.structs.replace(attempt.notice, heard=True)
            self._execution.let_outlive(self._execution.executors.by_id[attempt.executor])

    def on_limit_reached(self, event: ev.LimitReached, now: float) -> None:
        """Ends a running attempt that a feature has found over a limit."""
        attempt = self._attempts.get(event.attempt)
        if attempt is not None and self._execution.is_running(attempt) and not attempt.is_being_ended:
            attempt.limit_code = event.error_code
            self.stop(attempt, event.order, now)

    def on_warn_user(self, event: ev.WarnUser, now: float) -> None:
        """Sets an attempt's warning text for a topic, or withdraws it if the text is empty.

        A running attempt gets a new text on its stderr, and its description for the next agent is updated.
        """
        attempt, text = self._attempts.get(event.attempt), as_warning(event.text)
        if attempt is None or attempt.warnings.get(event.topic, "") == text:
            return
        attempt.warnings[event.topic] = text
        if not text:
            del attempt.warnings[event.topic]
        elif self._execution.is_running(attempt):
            self._actions.append(ev.PrintWarning(attempt.ref, text))
            self._execution.let_outlive(self._execution.executors.by_id[attempt.executor])
