"""Describes a running command for the next agent, and makes a running attempt of that again. [pure]"""

from __future__ import annotations

from itertools import count

from msgspec.structs import replace

from depalma.agent.core import warnings
from depalma.agent.core.events import LocalAttempt, LocalJob, OutlivingCommand
from depalma.agent.core.slot_executors import SlotExecutor, SlotExecutors
from depalma.model.protocols.agents import JobTemplate

#: Within this time after a takeover, every monitor has told which commands have ended meanwhile.
_ENDS_TOLD_S = 2.0
#: More than a host has.
_SPARE_SLOTS_FROM = 10_000_000


def describe(executor: SlotExecutor, template: JobTemplate) -> OutlivingCommand:
    """Returns what the next agent has to know of an executor's running command."""
    attempt = executor.queue[0]
    return OutlivingCommand(
        template=template,
        assignment=attempt.argument,
        slot=executor.slot,
        since_s=executor.head_since_s,
        suspended=frozenset(executor.suspended),
        suspended_since_s=executor.suspended_since_s,
        forced_outcome="" if attempt.forced_outcome == "returned" else attempt.forced_outcome,
        reason=attempt.reason,
        limit_code=attempt.limit_code,
        grace_s=attempt.grace_s,
        polls=attempt.polls,
        notice=attempt.notice,
        ports=attempt.ports,
        outputs=attempt.outputs,
        warnings=dict(attempt.warnings),
    )


def restore(command: OutlivingCommand, job: LocalJob, executors: SlotExecutors, now: float) -> SlotExecutor:
    """Returns a new executor on which the command runs as it was described."""
    attempt = LocalAttempt(command.ref, job.as_alternative(command.assignment.alternative), command.assignment, now)
    attempt.job.attempt_count += 1
    attempt.outliving, attempt.grace_s = command, command.grace_s
    attempt.forced_outcome, attempt.reason = command.forced_outcome, command.reason
    attempt.polls, attempt.notice, attempt.limit_code = command.polls, command.notice, command.limit_code
    attempt.ports, attempt.warnings = command.ports, dict(command.warnings)
    attempt.outputs = command.outputs or attempt.outputs
    executor = executors.adopt(attempt, command.slot)
    executor.head_since_s = command.since_s
    for reason in command.suspended:
        executor.suspend(reason, command.suspended_since_s)
    return executor


def on_distinct_slots(commands: list[OutlivingCommand]) -> list[OutlivingCommand]:
    """Gives a spare slot number to each command whose slot a later one has taken: it has ended, and only uploads."""
    latest = {command.slot: command for command in sorted(commands, key=lambda command: command.since_s)}
    spare = count(max([_SPARE_SLOTS_FROM, *latest]) + 1)
    return [command if latest[command.slot] is command else replace(command, slot=next(spare)) for command in commands]


def postpone_time_limit(executor: SlotExecutor, now: float) -> None:
    """Moves an inherited command's time limit so that it still gets its full warning after a time without an agent.

    A short margin also keeps a command that has ended in time from timing out before the monitor reports its exit.
    """
    attempt = executor.queue[0]
    limit_s = attempt.job.spec.timeout_s
    if limit_s and not executor.suspended:
        left_s = _ENDS_TOLD_S + (0.0 if attempt.should_stop else warnings.time_limit_lead_s(attempt))
        executor.head_since_s = max(executor.head_since_s, now + left_s - limit_s)
