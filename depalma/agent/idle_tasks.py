"""Ends the tasks with an idle limit that nobody uses and that do no work, after a warning.

Output does not count as use: a clock in a forgotten terminal would hold a GPU for ever.

A member of a gang often waits while another works. So it is judged only when the leader says for how long all members
have been idle (`leader/gang_members.py`), and never while there is no leader.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.host.load_meter import LoadMeter
from depalma.agent.monitor.clock import boottime
from depalma.agent.progress.tracker import ProgressTracker
from depalma.model import AttemptRef
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.protocols.agents import GangIdle

#: Servers that wait for work stay below these.
_BUSY_CPUS, _BUSY_GPU_PERCENT = 0.05, 5.0
#: The warning comes so long before the end, but not in the first half of the limit.
_WARNING_S = 600.0
_TOPIC = "idle"


@dataclass(slots=True)
class _Idleness:
    since_s: float
    ends_s: float | None = None  #: the earliest end, once its user was warned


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
        """Updates the idle time of each running attempt with an idle limit, and warns or ends those idle for too long.

        For a member of a gang the time is only noted, since the leader has to compare it with that of the others.
        """
        now, before, self._idle = boottime(), self._idle, {}
        for attempt, executor, _ in (each for each in running if each.attempt.job.spec.idle_s):
            idleness = self._idle[attempt.ref] = before.get(attempt.ref) or _Idleness(now)
            # An executor without weight has lent its slot to the nested jobs that its task waits for.
            is_active = attempt.was_used or executor.suspended or not executor.weight or self._works(attempt)
            if is_active and not attempt.is_being_ended:  # The clean-up of one member must not save its gang.
                idleness.since_s = now
                self._judge(attempt, 0.0)
            attempt.was_used = False
            if len(attempt.argument.gang) > 1:
                attempt.idle_in_gang_s = now - idleness.since_s
            else:
                self._judge(attempt, now - idleness.since_s)

    def take_answer(self, answer: GangIdle) -> None:
        """Warns or ends a member of a gang, by the leader's word on how long all members have been idle."""
        attempt = self._core.attempts.get(answer.attempt)
        if attempt is not None and attempt.ref in self._idle and not attempt.was_used:
            self._judge(attempt, min(answer.idle_s, attempt.idle_in_gang_s or 0.0))

    def _works(self, attempt: ev.LocalAttempt) -> bool:
        """Returns whether an attempt uses CPU or GPU. One whose CPU use is not known yet counts as working."""
        cpus = self._progress.cpus_of(attempt.ref)
        # Where the driver cannot say whose work it is, all work on a card counts.
        percents = {card.uuid: card.busy_percent for card in self._meter.latest.gpus}
        percents |= self._progress.gpu_percents_of(attempt)
        uses_gpu = any(percents.get(card.uuid, 0.0) >= _BUSY_GPU_PERCENT for card in attempt.argument.cards)
        return cpus is None or cpus >= _BUSY_CPUS or uses_gpu

    def _judge(self, attempt: ev.LocalAttempt, idle_s: float) -> None:
        """Warns an attempt that nears its idle limit, ends it after the warning's time, or withdraws the warning."""
        if attempt.is_being_ended:
            return
        idleness, limit_s, now = self._idle[attempt.ref], attempt.job.spec.idle_s, boottime()
        lead_s = min(_WARNING_S, limit_s / 2)
        if idle_s < limit_s - lead_s:
            idleness.ends_s = None
            self._deliver(ev.WarnUser(attempt.ref, _TOPIC, ""))
        elif idleness.ends_s is None:
            idleness.ends_s = now + lead_s
            text = f"this task is idle, and ends in {_spoken(lead_s)} unless it is used (--idle)"
            self._deliver(ev.WarnUser(attempt.ref, _TOPIC, text))
        elif idle_s >= limit_s and now >= idleness.ends_s:
            self._deliver(ev.LimitReached(attempt.ref, StopOrder("cancelled", f"it was idle for {_spoken(limit_s)}")))


def _spoken(seconds: float) -> str:
    size_s, unit = (3600, "h") if seconds >= 3600 else (60, "min") if seconds >= 60 else (1, "s")
    return f"{round(seconds / size_s, 1):g} {unit}"
