"""Ends the tasks with an idle limit that nobody uses and that do no work, after a warning.

Output does not count as use: a clock in a forgotten terminal would hold a GPU for ever.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.host.load_meter import LoadMeter
from depalma.agent.progress.tracker import ProgressTracker
from depalma.model import AttemptRef
from depalma.monitor import boottime

#: Servers that wait for work stay below these.
_BUSY_CPUS, _BUSY_GPU_PERCENT = 0.05, 5.0
#: The warning comes so long before the end, but not in the first half of the limit.
_WARNING_S = 600.0
_TOPIC = "idle"


@dataclass(slots=True)
class _Idleness:
    since_s: float
    ends_s: float | None = None  #: once it was warned


class IdleTasks(AttemptListener):
    """Times how long each running attempt with an idle limit has been idle."""

    def __init__(
        self, core: AgentCore, progress: ProgressTracker, meter: LoadMeter, deliver: Callable[[ev.AnyEvent], None]
    ) -> None:
        self._core = core
        self._progress = progress
        self._meter = meter
        self._deliver = deliver
        self._idle: dict[AttemptRef, _Idleness] = {}

    async def sampled(self, running: list[Running]) -> None:
        """Warns and ends what has been idle for too long."""
        now, before = boottime(), self._idle
        # An executor without weight has lent its slot to the nested jobs that its task waits for.
        limited = [
            each for each, executor, _ in running if _has_limit(each) and executor.weight and not executor.suspended
        ]
        idle = [each for each in limited if not (each.was_used or each.is_being_ended or self._works(each))]
        self._idle = {each.ref: before.get(each.ref) or _Idleness(now) for each in idle}
        for attempt in limited:
            attempt.was_used = False
            if attempt.ref not in self._idle and not attempt.is_being_ended:
                self._deliver(ev.WarnUser(attempt.ref, _TOPIC, ""))
        for attempt in idle:
            self._warn_or_end(attempt, self._idle[attempt.ref], now)

    def _works(self, attempt: ev.LocalAttempt) -> bool:
        cpus = self._progress.cpus_of(attempt.ref)
        # Where the driver cannot say whose work it is, all work on a card counts.
        percents = {card.uuid: card.busy_percent for card in self._meter.latest.gpus}
        percents |= self._progress.gpu_percents_of(attempt)
        uses_gpu = any(percents.get(card.uuid, 0.0) >= _BUSY_GPU_PERCENT for card in attempt.argument.cards)
        return cpus is None or cpus >= _BUSY_CPUS or uses_gpu

    def _warn_or_end(self, attempt: ev.LocalAttempt, idleness: _Idleness, now: float) -> None:
        limit_s = attempt.job.spec.idle_s
        lead_s = min(_WARNING_S, limit_s / 2)
        if idleness.ends_s is None and now - idleness.since_s >= limit_s - lead_s:
            idleness.ends_s = now + lead_s
            text = f"this task is idle, and ends in {_spoken(lead_s)} unless it is used (--idle)"
            self._deliver(ev.WarnUser(attempt.ref, _TOPIC, text))
        elif idleness.ends_s is not None and now >= idleness.ends_s:
            self._deliver(ev.LimitReached(attempt.ref, "cancelled", f"it was idle for {_spoken(limit_s)}"))


def _has_limit(attempt: ev.LocalAttempt) -> bool:
    """In a job on several hosts, users work on the first. The end of any other task would take that one along."""
    spec = attempt.job.spec
    return bool(spec.idle_s) and (not spec.hosts or attempt.rank == 0)


def _spoken(seconds: float) -> str:
    size_s, unit = (3600, "h") if seconds >= 3600 else (60, "min") if seconds >= 60 else (1, "s")
    return f"{round(seconds / size_s, 1):g} {unit}"
