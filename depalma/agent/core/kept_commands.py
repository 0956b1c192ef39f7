"""Describes a running command for the next agent, and makes a running attempt of that again. [pure]"""

from __future__ import annotations

from depalma.agent.core.events import KeptCommand, LocalAttempt, LocalJob
from depalma.agent.core.slot_executors import SlotExecutor, SlotExecutors
from depalma.model.protocol import JobTemplate


def describe(executor: SlotExecutor, template: JobTemplate) -> KeptCommand:
    """Returns what the next agent has to know of an executor's running command."""
    attempt = executor.queue[0]
    return KeptCommand(
        template=template,
        assignment=attempt.argument,
        slot=executor.slot,
        since_s=executor.head_since_s,
        suspended=frozenset(executor.suspended),
        suspended_since_s=executor.suspended_since_s,
        forced_outcome="" if attempt.forced_outcome == "returned" else attempt.forced_outcome,
        reason=attempt.reason,
        grace_s=attempt.grace_s,
        polls=attempt.polls,
        notice=attempt.notice,
    )


def restore(command: KeptCommand, job: LocalJob, executors: SlotExecutors, now: float) -> SlotExecutor:
    """Returns a new executor on which the command runs as it was described."""
    attempt = LocalAttempt(command.ref, job.as_alternative(command.assignment.alternative), command.assignment, now)
    attempt.job.attempt_count += 1
    attempt.kept, attempt.grace_s = command, command.grace_s
    attempt.forced_outcome, attempt.reason = command.forced_outcome, command.reason
    attempt.polls, attempt.notice = command.polls, command.notice
    executor = executors.adopt(attempt, command.slot)
    executor.head_since_s = command.since_s
    for reason in command.suspended:
        executor.suspend(reason, command.suspended_since_s)
    return executor
